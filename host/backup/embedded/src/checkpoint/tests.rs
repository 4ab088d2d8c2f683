//! Downloads between disks in memory. Pieces are small in this build.

use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::download::download;
use super::manifest::{File, Manifest, NAME, PIECE, PIECE_BYTES, hash};

const FILES: [(&str, usize); 4] =
    [("CURRENT", 10), ("MANIFEST-1", 0), ("sst/1.sst", 2500), ("vlog/0/1.vlog", 1000)];

fn content(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at / 7 + bytes) as u8).collect()
}

/// A disk with an uploaded checkpoint in `bucket`.
fn uploaded() -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all("bucket").unwrap();
    let store =
        |name: &str, bytes: &[u8]| fs.create(&format!("bucket/{name}")).unwrap().write_at(bytes, 0).unwrap();
    let directories = ["sst", "vlog", "vlog/0"].map(String::from).into();
    let mut manifest = Manifest { format: 1, directories, files: Vec::new() };
    for (path, bytes) in FILES {
        let mut pieces = Vec::new();
        for piece in content(bytes).chunks(PIECE_BYTES as usize) {
            store(&format!("{}{PIECE}", hash(piece)), piece);
            pieces.push(hash(piece));
        }
        manifest.files.push(File { path: path.to_owned(), bytes: bytes as u64, pieces });
    }
    store(NAME, &manifest.encode());
    fs
}

fn restore(from: &MemFs, to: &MemFs) -> nokv_db::Result<u64> {
    download((from, "bucket"), (to, "db"), &mut |_, _| {})
}

#[test]
fn a_download_that_crashes_is_whole_or_no_database_and_resumes() {
    let (bucket, fs) = (uploaded(), MemFs::new());
    let (disk, (images, taken)) = (fs.clone(), std::sync::mpsc::channel());
    fs.set_call_hook(Box::new(move |call, _, _| {
        images.send(disk.kill_clone()).unwrap();
        images.send(disk.crash_clone(call, CrashMode::Posix, CrashImage::Random)).unwrap();
    }));
    assert_eq!(restore(&bucket, &fs), Ok(3510));
    fs.clear_call_hook();
    let (mut least, mut whole) = (u64::MAX, 0);
    for image in taken.try_iter().chain([fs.crash_clone(0, CrashMode::Posix, CrashImage::None)]) {
        if image.size("db/CURRENT").is_ok() {
            assert!(restore(&bucket, &image).unwrap_err().to_string().contains("holds a database"));
            whole += 1;
        } else {
            least = least.min(restore(&bucket, &image).unwrap());
        }
        for (name, bytes) in FILES {
            assert_eq!(image.contents(&format!("db/{name}")).unwrap(), content(bytes), "{name}");
        }
    }
    assert!(least == 0 && whole > 0, "{least} {whole}");
}

#[test]
fn damage_to_any_object_leaves_no_database() {
    let bucket = uploaded();
    for entry in bucket.list("bucket").unwrap().into_iter().filter(|entry| entry.name != "LOCK") {
        let (damaged, fs, path) = (bucket.kill_clone(), MemFs::new(), format!("bucket/{}", entry.name));
        let flipped = damaged.contents(&path).unwrap()[5] ^ 1;
        damaged.open(&path, OpenMode::ReadWrite).unwrap().write_at(&[flipped], 5).unwrap();
        assert!(restore(&damaged, &fs).unwrap_err().is_corrupt(), "{path}");
        damaged.unlink(&path).unwrap();
        assert!(restore(&damaged, &fs).is_err() && fs.size("db/CURRENT").is_err(), "{path}");
    }
}

#[test]
fn a_manifest_cannot_name_a_file_outside_the_database() {
    for path in ["../other", "/other", "sst/../../other", ""] {
        let bucket = MemFs::new();
        let file = File { path: path.to_owned(), bytes: 0, pieces: Vec::new() };
        let manifest = Manifest { format: 1, directories: Vec::new(), files: vec![file] };
        bucket.create_dir_all("bucket").unwrap();
        bucket.create(&format!("bucket/{NAME}")).unwrap().write_at(&manifest.encode(), 0).unwrap();
        assert!(restore(&bucket, &MemFs::new()).unwrap_err().is_corrupt(), "{path}");
    }
}
