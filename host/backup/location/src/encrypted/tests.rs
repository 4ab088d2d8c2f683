//! Encrypted files in a local directory.

use age::secrecy::ExposeSecret;
use nokv_db::StdFs;
use tempfile::TempDir;

use super::*;

const CHUNK_BYTES: usize = 64 << 10;

/// A directory with the file `key`, which holds `keys`.
fn with_keys(keys: &str) -> (TempDir, Result<Encrypted>) {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, keys).unwrap();
    let fs = Encrypted::new(Location::Local(StdFs::new()), dir.path().to_str().unwrap(), &key);
    (dir, fs)
}

#[expect(deprecated, reason = "`age-keygen` creates such keys")]
fn new_key() -> String {
    format!("# a comment\n{}\n", age::x25519::Identity::generate().to_string().expose_secret())
}

fn write(fs: &Encrypted, dir: &TempDir, bytes: &[u8]) -> String {
    let path = dir.path().join(bytes.len().to_string()).display().to_string();
    let (file, (first, rest)) = (fs.create(&path).unwrap(), bytes.split_at(bytes.len() / 3));
    file.write_at(first, 0).unwrap();
    assert_eq!(file.write_at(rest, first.len() as u64 + 1), Err(UNSUPPORTED));
    file.write_at(rest, first.len() as u64).unwrap();
    file.sync().unwrap();
    path
}

fn read(fs: &Encrypted, path: &str) -> IoResult<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.size()?).unwrap()];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

#[test]
fn reads_in_any_order_return_the_written_bytes_at_every_chunk_boundary() {
    let (dir, fs) = with_keys(&new_key());
    let fs = fs.unwrap();
    for size in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
        let bytes: Vec<u8> = (0..251).cycle().take(size).collect();
        let path = write(&fs, &dir, &bytes);
        let file = fs.open(&path, OpenMode::Read).unwrap();
        for at in [size.saturating_sub(5), 0, CHUNK_BYTES, CHUNK_BYTES - 5, size, size + 1, 1] {
            let mut buf = [0; 10];
            let count = file.read_at(&mut buf, at as u64).unwrap();
            assert_eq!(buf[..count], bytes[at.min(size)..(at + 10).min(size)], "{at} of {size}");
        }
        assert_eq!(read(&fs, &path), Ok(bytes));
    }
}

#[test]
fn a_changed_truncated_extended_or_unencrypted_file_is_corrupt() {
    let (dir, fs) = with_keys(&new_key());
    let (fs, plain) = (fs.unwrap(), vec![7; CHUNK_BYTES + 100]);
    let path = write(&fs, &dir, &plain);
    let good = std::fs::read(&path).unwrap();
    let changed = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        bytes
    };
    let mut cases: Vec<Vec<u8>> = (0..400).step_by(23).chain([9000, good.len() - 1]).map(changed).collect();
    // The last chunk has 116 bytes.
    cases.extend([0, 30, 9000, good.len() - 116, good.len() - 1].map(|length| good[..length].to_vec()));
    cases.extend([
        [good.as_slice(), b"x"].concat(),
        plain,
        [&good[..22], b"-> a\n\n".repeat(1 << 16).as_slice()].concat(),
    ]);
    for (case, bytes) in cases.iter().enumerate() {
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(read(&fs, &path).err(), Some(CORRUPT), "case {case}");
    }
}

#[test]
fn a_file_encrypted_for_two_keys_decrypts_with_either() {
    let keys = [new_key(), new_key()];
    let (dir, fs) = with_keys(&keys.concat());
    let path = write(&fs.unwrap(), &dir, b"text");
    for key in keys {
        assert_eq!(read(&with_keys(&key).1.unwrap(), &path).unwrap(), b"text");
    }
    assert_eq!(read(&with_keys(&new_key()).1.unwrap(), &path), Err(CORRUPT));
}

#[test]
fn an_invalid_key_file_is_refused_without_quoting_it() {
    let key = new_key();
    let cut = key[..key.len() - 3].to_owned();
    for text in [String::new(), "age1public\n".to_owned(), cut, key.repeat(17)] {
        let failure = with_keys(&text).1.err().unwrap();
        assert!(
            failure.what.starts_with("the file must hold") && !failure.what.contains("KEY-1"),
            "{failure:?}"
        );
    }
    let failure = Keys::load(Path::new(key.lines().last().unwrap())).err().unwrap();
    assert_eq!(failure.place, "--encryption-key");
}

#[test]
fn key_file_with_spaces_around_its_lines_is_accepted() {
    assert!(with_keys(&new_key().replace('\n', " \n  \n")).1.is_ok());
}
