//! File systems without links and without a rename that refuses a taken name: exFAT, shared folders, network
//! drives.

use std::sync::{Arc, Mutex};

use nokv_core::Error;
use nokv_core::vfs::{Capabilities, IoErrorKind, Vfs, VfsFile, join};
use nokv_core::wal::{Log, LogOptions, Next, SegmentFile};
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

const SYNCED: u64 = 30;

fn options() -> LogOptions {
    LogOptions { segment_bytes: 1024, ..LogOptions::default() }
}

fn disk() -> MemFs {
    MemFs::with_capabilities(Capabilities {
        maps: false,
        atomic_rename: true,
        directory_sync: true,
        hard_links: false,
    })
}

fn plain(disk: &MemFs) -> FaultFs<MemFs> {
    let fs = FaultFs::new(disk.clone());
    fs.add_rule(Rule::new(Op::RenameNoReplace, IoErrorKind::Unsupported).sticky());
    fs
}

fn payload(i: u64) -> Vec<u8> {
    vec![i as u8; 88]
}

fn count(log: &Log<FaultFs<MemFs>>) -> u64 {
    let mut reader = log.reader();
    let mut seen = 0;
    while let Next::Record(record) = reader.next().unwrap() {
        seen += 1;
        assert_eq!(record.payload, payload(seen));
    }
    seen
}

#[test]
fn a_log_survives_a_crash_at_any_step_of_naming_its_segments() {
    let disk = disk();
    let images = Arc::new(Mutex::new(vec![]));
    let synced = Arc::new(Mutex::new(0));
    let hook = {
        let (disk, images, synced) = (disk.clone(), Arc::clone(&images), Arc::clone(&synced));
        move |call: u64, op: &str, path: &str| {
            if !matches!(op, "rename" | "sync_dir") {
                return;
            }
            let (mut images, synced) = (images.lock().unwrap(), *synced.lock().unwrap());
            images.push((disk.kill_clone(), synced, format!("kill before {call} {op} {path}")));
            for image in [CrashImage::None, CrashImage::All, CrashImage::AllButOne, CrashImage::Random] {
                let what = format!("{image:?} before {call} {op} {path}");
                images.push((disk.crash_clone(call, CrashMode::Posix, image), synced, what));
            }
        }
    };
    disk.set_call_hook(Box::new(hook));
    let fs = plain(&disk);
    let log = Log::open(fs.clone(), "log", options()).unwrap();
    for i in 1..=SYNCED {
        log.append(&payload(i), i).unwrap();
        log.sync().unwrap();
        *synced.lock().unwrap() = i;
    }
    disk.clear_call_hook();
    assert!(fs.failures() >= 3, "several segments got a name");
    let images = images.lock().unwrap();
    assert!(images.len() > 30);
    for (image, synced, what) in images.iter() {
        let log = Log::open(plain(image), "log", options()).unwrap_or_else(|e| panic!("{what}: {e}"));
        let seen = count(&log);
        assert!(seen >= *synced, "{what}: {seen} of {synced}");
        // It goes on from there.
        log.append(&payload(seen + 1), seen + 1).unwrap();
        assert_eq!(count(&log), seen + 1, "{what}");
    }
}

#[test]
fn a_taken_name_is_refused_and_its_file_stays() {
    let disk = disk();
    let fs = plain(&disk);
    fs.create_dir_all("log").unwrap();
    let path = join("log", "000000001.wal");
    // It appears only after the directory was read, as by a process that does not ask for the lock.
    let foreign = disk.clone();
    let at = path.clone();
    fs.observe(move |op, _| {
        if op == Op::Allocate {
            let file = foreign.create(&at).unwrap();
            file.write_at(b"not ours", 0).unwrap();
        }
    });
    let error = SegmentFile::open(fs, "log", 1, &options()).err().unwrap();
    assert!(
        matches!(&error, Error::Io { source, .. } if source.kind == IoErrorKind::AlreadyExists),
        "{error}"
    );
    assert_eq!(disk.contents(&path).unwrap(), b"not ours");
}
