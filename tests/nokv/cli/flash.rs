//! `nokv flash`: images that the firmware wrote, that the command builds, and damaged ones.

use std::fs;
use std::path::Path;
use std::process::Command;

use nokv::{Db, Options};
use nokv_core::{Store, Vfs, VfsFile};
use nokv_flash::Image;
use serde_json::Value as Json;
use tempfile::TempDir;

/// What `.ci/firmware` left on its chip of 256 KiB, after twelve kills. Never rewrite it.
const FIRMWARE: &[u8] = include_bytes!("../../compat/golden/flash/firmware-256k.img");
const FIRMWARE_KEYS: u32 = 2621;
const BUILD: &str = "flash build new.img --workdir db --capacity 256KiB --ram 20KiB --write-size 8";

/// Runs `nokv` in `dir`, and returns the exit code, the output and the errors.
fn nokv(dir: &Path, line: &str) -> (i32, String, String) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_nokv")).current_dir(dir).args(line.split(' ')).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

fn ok(dir: &Path, line: &str) -> String {
    let (code, out, err) = nokv(dir, line);
    assert_eq!((code, &err[..]), (0, ""), "{line}");
    out
}

fn fails(dir: &Path, line: &str, expected_code: i32, message: &str) {
    let (code, _, err) = nokv(dir, line);
    assert!(code == expected_code && err.contains(message), "{line}: {code}, {err}");
}

fn with_image(bytes: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.img"), bytes).unwrap();
    dir
}

/// A directory whose database `db` has `count` records.
fn with_database(count: usize, value_bytes: usize) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(Options::new(dir.path().join("db"))).unwrap();
    for number in 0..count {
        db.set(format!("key{number:05}").as_bytes(), format!("{number:value_bytes$}").as_bytes()).unwrap();
    }
    db.close().unwrap();
    dir
}

#[test]
fn the_image_of_the_firmware_is_read_checked_and_extracted() {
    let temporary = with_image(FIRMWARE);
    let dir = temporary.path();
    assert!(ok(dir, "flash check a.img").ends_with("no damage\n"));
    assert_eq!(ok(dir, "flash scan a.img --prefix k --count"), format!("{FIRMWARE_KEYS}\n"));
    // 3 * 2621 = 0x1eb7 batches.
    assert!(ok(dir, "flash get a.img count --json").contains(r#""value_hex":"b71e0000""#));
    fails(dir, "flash get a.img absent", 1, "there is no such key: key absent in a.img:db: nokv flash scan");
    let info: Json = serde_json::from_str(&ok(dir, "flash info a.img --json")).unwrap();
    assert_eq!([&info["blocks"], &info["block_bytes"], &info["write_bytes"]], [64, 4096, 4]);
    assert!(ok(dir, "flash info a.img").contains("db/CURRENT"));

    ok(dir, "flash extract a.img --workdir copy");
    fails(dir, "flash extract a.img --workdir copy", 2, "not empty");
    let db = Db::open(Options::new(dir.join("copy"))).unwrap();
    assert_eq!(&db.get(b"count").unwrap().unwrap()[..], (3 * FIRMWARE_KEYS).to_le_bytes());
    db.close().unwrap();
    drop(db);
    assert!(ok(dir, "scan --workdir copy") == ok(dir, "flash scan a.img"));
    let store =
        Store::open(Image::from_bytes(FIRMWARE.to_vec()).unwrap().vfs(), "db", 20 << 10, 256 << 10).unwrap();
    assert_eq!(store.scan(b"k", Some(b"l")).unwrap().map(Result::unwrap).count(), FIRMWARE_KEYS as usize);
    assert!(fs::read(dir.join("a.img")).unwrap() == FIRMWARE);
}

#[test]
fn a_built_image_has_the_records_and_takes_writes() {
    for count in [0, 2000] {
        let temporary = with_database(count, 30);
        let dir = temporary.path();
        ok(dir, &format!("{BUILD} --dir data/kv --erase-size 2KiB"));
        assert!(ok(dir, "flash scan new.img --dir data/kv") == ok(dir, "scan --workdir db"));
        fails(dir, "flash scan new.img", 2, "there is no database here: new.img:db");
        fails(dir, BUILD, 2, "cannot write the image");

        let image = Image::from_bytes(fs::read(dir.join("new.img")).unwrap()).unwrap();
        Store::open(image.vfs(), "data/kv", 20 << 10, 256 << 10).unwrap().set(b"from", b"device").unwrap();
        fs::write(dir.join("new.img"), image.to_bytes()).unwrap();
        assert_eq!(ok(dir, "flash get new.img from --dir data/kv"), "device\n");
        ok(dir, "flash check new.img --dir data/kv");
    }
}

#[test]
fn an_image_is_read_during_and_after_its_import() {
    let expected = ok(with_image(FIRMWARE).path(), "flash scan a.img");
    let image = Image::from_bytes(FIRMWARE.to_vec()).unwrap();
    let mut store = Store::open(image.vfs(), "db", 20 << 10, 256 << 10).unwrap();
    for steps in [12, 100] {
        (0..steps).for_each(|_| _ = store.maintain().unwrap());
        let dir = with_image(&image.to_bytes());
        ok(dir.path(), "flash extract a.img --workdir copy");
        assert!(ok(dir.path(), "scan --workdir copy") == expected);
    }
}

#[test]
fn damage_in_format_2_is_reported() {
    let image = Image::blank(64 << 10, 4096, 4).unwrap();
    Store::open(image.vfs(), "db", 16 << 10, 64 << 10).unwrap().set(b"mode", b"standby").unwrap();
    let mut bytes = image.to_bytes();
    let at = bytes.windows(7).position(|window| window == b"standby").unwrap();
    bytes[at] ^= 1;
    assert_eq!(ok(with_image(&bytes).path(), "flash get a.img mode"), "standby\n");
    fails(with_image(&bytes).path(), "flash check a.img", 1, &format!("a bit is flipped: a.img byte {at}"));
    bytes[at] ^= 2;
    fails(with_image(&bytes).path(), "flash check a.img", 1, "a key range of the image is damaged");
    fails(with_image(&bytes).path(), "flash get a.img mode", 2, "a key range of the image is damaged");
}

#[test]
fn a_build_that_fails_leaves_no_image() {
    let (many, long) = (with_database(400, 1000), with_database(1, 2000));
    fails(many.path(), BUILD, 2, "the records do not fit");
    fails(long.path(), BUILD, 2, "above the limit of 1280: key key00000");
    fails(long.path(), &BUILD.replace("size 8", "size 3"), 2, "powers of two");
    fails(long.path(), &BUILD.replace("20KiB", "1KiB"), 2, "bytes of RAM");
    fails(long.path(), &BUILD.replace(" --workdir db", ""), 2, "no database specified");
    fails(long.path(), &format!("{BUILD} --config a.toml"), 2, "does not use --config");
    fails(long.path(), "flash check new.img --workdir db", 2, "does not use --workdir");
    fails(long.path(), "flash check new.img", 2, "cannot read the image");
    assert!(!many.path().join("new.img").exists() && !long.path().join("new.img").exists());
}

#[test]
fn damage_is_reported_with_its_place() {
    let flipped = |at: usize| {
        let mut bytes = FIRMWARE.to_vec();
        bytes[at] ^= 1;
        with_image(&bytes)
    };
    let journal = 4096 * FIRMWARE.chunks(4096).position(|block| block.starts_with(b"\0NKF")).unwrap();
    for at in [journal + 10, journal + 70] {
        let message = format!("the file system of the image is damaged: a.img byte {journal}");
        fails(flipped(at).path(), "flash check a.img", 1, &message);
        fails(flipped(at).path(), "flash scan a.img", 2, &message);
    }

    let vfs = Image::from_bytes(FIRMWARE.to_vec()).unwrap().vfs();
    let table = vfs.list("db/tables").unwrap().into_iter().max_by_key(|entry| entry.size).unwrap();
    let (path, mut piece) = (format!("db/tables/{}", table.name), [0; 600]);
    vfs.open(&path, nokv_core::vfs::OpenMode::Read).unwrap().read_exact_at(&mut piece, 100).unwrap();
    // Free blocks may hold earlier copies.
    let mut bytes = FIRMWARE.to_vec();
    bytes.chunks_mut(4096).filter(|block| block[100..700] == piece).for_each(|block| block[200] ^= 1);
    let damaged = with_image(&bytes);
    let (code, out, _) = nokv(damaged.path(), "flash check a.img");
    assert!(code == 1 && out.starts_with(&format!("a.img:{path}: byte ")), "{out}");
    fails(damaged.path(), "flash scan a.img", 2, &format!("a.img:{path} byte "));
    fails(damaged.path(), "flash scan a.img", 2, "nokv flash extract");

    fails(with_image(&FIRMWARE[..journal + 4000]).path(), "flash check a.img", 2, "truncated");
    fails(with_image(&[0xff; 70_000]).path(), "flash info a.img", 2, "no flash image");
}

#[test]
fn unusable_names_and_lengths_are_not_extracted() {
    for (name, len, message) in
        [(r"db/..\up", 0, "unusable name"), ("db/holes", 1 << 30, "larger than the image")]
    {
        let image = Image::from_bytes(FIRMWARE.to_vec()).unwrap();
        let file = image.vfs().create(name).unwrap();
        file.set_len(len).unwrap();
        file.sync().unwrap();
        let dir = with_image(&image.to_bytes());
        fails(dir.path(), "flash extract a.img --workdir copy", 2, message);
        assert!(!dir.path().join("copy").exists());
    }
}
