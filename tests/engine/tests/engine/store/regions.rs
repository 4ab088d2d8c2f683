//! The region catalog: a split updates two regions atomically.

use std::sync::{Arc, Mutex};

use nokv_db::{Error, RegionEpoch, RegionMeta};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::{open, options};

fn region(id: u64, start: &[u8], end: &[u8], version: u64) -> RegionMeta {
    RegionMeta {
        id,
        start_key: start.to_vec(),
        end_key: end.to_vec(),
        epoch: RegionEpoch { version, ..RegionEpoch::default() },
        ..RegionMeta::default()
    }
}

#[test]
fn a_crash_within_a_split_leaves_one_region_or_both() {
    let fs = MemFs::new();
    let db = open(&fs, options());
    let whole = vec![region(1, b"", b"", 1)];
    let halves = vec![region(1, b"", b"m", 2), region(2, b"m", b"", 2)];
    db.set_region(&whole[0]).expect("a region");
    let images = Arc::new(Mutex::new(Vec::new()));
    let (seen, disk) = (images.clone(), fs.clone());
    fs.set_call_hook(Box::new(move |call, _, _| {
        let mut images = seen.lock().expect("no panic");
        images.push(disk.kill_clone());
        images.push(disk.crash_clone(call, CrashMode::Posix, CrashImage::Random));
    }));
    db.set_regions(&halves).expect("a split");
    fs.clear_call_hook();
    let mut images = std::mem::take(&mut *images.lock().expect("no panic"));
    images.push(fs.crash_clone(0, CrashMode::Posix, CrashImage::None));
    assert!(images.len() > 2);
    let found: Vec<_> = images.iter().map(|disk| open(disk, options()).regions()).collect();
    assert!(found.iter().all(|regions| *regions == whole || *regions == halves), "{found:?}");
    assert!(found.contains(&whole));
    assert_eq!(found.last(), Some(&halves), "it was acknowledged");
}

#[test]
fn setting_several_regions_is_all_or_nothing() {
    let db = open(&MemFs::new(), options());
    let old = region(1, b"", b"", 5);
    db.set_region(&old).expect("a region");
    let refused = db.set_regions(&[region(2, b"m", b"", 5), region(1, b"", b"m", 4)]);
    assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{refused:?}");
    assert_eq!(db.regions(), [old]);
}
