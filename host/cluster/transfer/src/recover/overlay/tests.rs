use nokv_core::splitmix;
use nokv_vfs_mem::MemFs;

use super::*;

fn bytes_of(file: &impl VfsFile) -> Vec<u8> {
    let mut bytes = vec![0xee; file.size().expect("a size") as usize + 9];
    let read = file.read_at(&mut bytes, 0).expect("a read");
    bytes.truncate(read);
    bytes
}

fn names(fs: &impl Vfs, dir: &str) -> Vec<String> {
    let mut names: Vec<String> = fs.list(dir).expect("a list").into_iter().map(|entry| entry.name).collect();
    names.sort();
    names
}

fn disk_with(bytes: &[u8]) -> (MemFs, Overlay) {
    let disk = MemFs::new();
    ["db", "tmp"].into_iter().for_each(|dir| disk.create_dir_all(dir).expect("a directory"));
    disk.create("db/a").and_then(|file| file.write_at(bytes, 0)).expect("a file");
    (disk.clone(), Overlay::new(disk.clone(), disk, "tmp").expect("a scratch file"))
}

#[test]
fn random_changes_show_in_every_handle_and_never_in_the_original() {
    for mut seed in 0..20 {
        let mut below = |n: u64| splitmix::next(&mut seed) % n;
        let original: Vec<u8> = (0..below(4 * PAGE_BYTES)).map(|at| (at % 251) as u8 + 1).collect();
        let (disk, overlay) = disk_with(&original);
        let [reader, writer] =
            [OpenMode::Read, OpenMode::ReadWrite].map(|mode| overlay.open("db/a", mode).expect("it opens"));
        let mut model = original.clone();
        for step in 0..12 {
            let (at, len) = (below(5 * PAGE_BYTES), 1 + below(PAGE_BYTES * 3 / 2));
            let (range, kind) = (at as usize..(at + len) as usize, below(5));
            model.resize(if kind == 0 { range.start } else { model.len().max(range.end) }, 0);
            match kind {
                0 => writer.set_len(at).expect("a new length"),
                1 => writer.allocate(at, len).expect("room"),
                _ => {
                    model[range.clone()].fill(0xf0 + step);
                    writer.write_at(&model[range], at).expect("a write");
                }
            }
            assert!(bytes_of(&reader) == model, "step {step}");
        }
        assert!(bytes_of(&disk.open("db/a", OpenMode::Read).expect("it opens")) == original);
        assert!(names(&disk, "tmp").is_empty());
    }
}

#[test]
fn names_change_only_in_the_overlay() {
    let (disk, overlay) = disk_with(b"old");
    let kind = |result: IoResult<()>| result.expect_err("a refusal").kind;
    assert_eq!(kind(overlay.create("db/a").map(drop)), IoErrorKind::AlreadyExists);
    overlay.create_dir_all("db/x/y").expect("directories");
    overlay.rename("db/a", "db/x/y/b").expect("a rename");
    assert_eq!(kind(overlay.unlink("db/a")), IoErrorKind::NotFound);
    assert_eq!(
        [names(&overlay, "db/"), names(&overlay, "db/x"), names(&overlay, "db/x/y")],
        [["x"], ["y"], ["b"]]
    );
    assert_eq!(bytes_of(&overlay.create("db/a").expect("the name is free")), b"");
    assert_eq!(kind(overlay.rename_noreplace("db/a", "db/x/y/b")), IoErrorKind::AlreadyExists);
    assert_eq!(bytes_of(&overlay.open("db/x/y/b", OpenMode::Read).expect("it opens")), b"old");
    assert_eq!(names(&disk, "db"), ["a"]);
}
