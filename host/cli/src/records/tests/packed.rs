//! Packed inputs. Each of the texts below is "a TAB 1 LF b TAB 2 LF", packed by the usual tool.

use super::*;

const PACKED: [(&str, &str); 5] = [
    ("zstd", "28b52ffd24084100006109310a6209320a755f6364"),
    ("zstd without checksum", "28b52ffd20084100006109310a6209320a"),
    (
        "xz",
        "fd377a585a000004e6d6b4460200210116000000742fe5a30100076109310a6209320a0034f3ee35181eafea0001\
         2008bb19d9bb1fb6f37d010000000004595a",
    ),
    ("bzip2", "425a6839314159265359310b285c0000034900003030003000200021a699a0c028150b0bb9229c28481885942e00"),
    ("lz4", "04224d186440a7080000806109310a6209320a000000000ef5b897"),
];

fn read(packed: &[u8]) -> Result<Vec<u8>, String> {
    let input = std::io::Cursor::new(packed.to_vec());
    let mut source = source::Source::new(input, "x".into(), None).map_err(|failure| failure.what)?;
    let mut text = Vec::new();
    source.reader.read_to_end(&mut text).map_err(|error| error.to_string())?;
    Ok(text)
}

#[test]
fn each_compression_format_is_detected_and_concatenated_streams_are_read() {
    for (name, hex) in PACKED {
        let packed = base16ct::mixed::decode_vec(hex).expect(name);
        assert_eq!(read(&packed).unwrap(), b"a\t1\nb\t2\n", "{name}");
        assert_eq!(read(&packed.repeat(2)).unwrap(), b"a\t1\nb\t2\n".repeat(2), "{name}");
    }
}

#[test]
fn zeros_after_the_last_stream_are_padding() {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"a\t1\nb\t2\n").unwrap();
    let mut all = vec![("gzip", gzip.finish().unwrap())];
    for (name, hex) in PACKED {
        let packed = base16ct::mixed::decode_vec(hex).expect(name);
        all.push((name, packed));
    }
    for (name, packed) in all {
        let padded = [&packed[..], &packed, &[0; 512]].concat();
        assert_eq!(read(&padded).unwrap(), b"a\t1\nb\t2\n".repeat(2), "{name}");
        assert!(read(&[&padded[..], b"more text here"].concat()).is_err(), "{name}");
    }
}

#[test]
fn a_truncated_or_corrupt_compressed_file_is_an_error() {
    for (name, hex) in PACKED {
        let mut packed = base16ct::mixed::decode_vec(hex).expect(name);
        for len in 7..packed.len() {
            let cut = read(&packed[..len]);
            assert!(cut.is_err(), "{name} of {len} bytes: {cut:?}");
        }
        if name != "zstd without checksum" {
            let middle = packed.len() / 2;
            packed[middle] ^= 0x55;
            assert!(read(&packed).is_err(), "{name}");
        }
    }
}

#[test]
fn a_zstd_header_with_a_huge_window_is_rejected() {
    // A window of 1 GiB, for one byte of text.
    let error = read(&[0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xa0, 0x09, 0, 0, b'a']).unwrap_err();
    assert!(error.starts_with("the input cannot be read"), "{error}");
}
