//! Random file operations against a model, on a small chip that is often full, with one power cut after
//! another.

use std::collections::BTreeMap;

use nokv_core::vfs::{IoErrorKind, IoResult, OpenMode, Vfs, VfsFile};
use nokv_flash::{FlashVfs, MountError};

use crate::chip::{Chip, FLICKER, Rng, TEARS};
use crate::{KIB, contents, formatted, is_full_run};

type Files = BTreeMap<String, Vec<u8>>;

fn files_of(vfs: &impl Vfs) -> Files {
    vfs.list("").unwrap().into_iter().map(|entry| (entry.name.clone(), contents(vfs, &entry.name))).collect()
}

/// What a mount may find: the files at the last sync, or at any later moment.
#[derive(Default)]
struct Model {
    now: Files,
    /// The files before and after each operation since the last sync.
    steps: Vec<(Files, Files)>,
}

impl Model {
    fn allows(&self, found: &Files) -> bool {
        *found == self.now || self.steps.iter().any(|(before, after)| is_between(before, after, found))
    }
}

/// A write is not atomic, so each byte may be from before or after it.
fn is_between(before: &Files, after: &Files, found: &Files) -> bool {
    let is_mixed = |(name, bytes): (&String, &Vec<u8>)| {
        let (old, new) = (&before[name], &after[name]);
        (old.len()..=new.len()).contains(&bytes.len())
            && bytes.iter().enumerate().all(|(at, byte)| *byte == new[at] || old.get(at) == Some(byte))
    };
    let same_names = found.keys().eq(before.keys()) && found.keys().eq(after.keys());
    found == before || found == after || (same_names && found.iter().all(is_mixed))
}

/// One random operation on both the file system and `files`. True if it was a sync.
fn operate(vfs: &impl Vfs, files: &mut Files, rng: &mut Rng) -> IoResult<bool> {
    let name = format!("file-{}", rng.below(6));
    let Some(bytes) = files.get_mut(&name) else {
        files.insert(name.clone(), Vec::new());
        return vfs.create(&name).map(|_| false);
    };
    let file = vfs.open(&name, OpenMode::ReadWrite)?;
    let len = 1 + (rng.below(20_000) >> rng.below(12));
    match rng.below(16) {
        0..5 => return file.sync().map(|()| true),
        5 => {
            files.remove(&name);
            vfs.unlink(&name)?;
        }
        6 => {
            let (to, bytes) = (format!("file-{}", rng.below(6)), files.remove(&name).unwrap());
            files.insert(to.clone(), bytes);
            vfs.rename(&name, &to)?;
        }
        7 => {
            bytes.resize(len, 0);
            file.set_len(len as u64)?;
        }
        8 => {
            bytes.resize(len.max(bytes.len()), 0);
            file.allocate(0, len as u64)?;
        }
        choice => {
            let at = if choice < 13 { bytes.len() } else { rng.below(bytes.len() + 100) >> rng.below(8) };
            let first = rng.byte();
            let new: Vec<u8> = (0..len).map(|i| first.wrapping_mul((i % 7) as u8)).collect();
            bytes.resize(bytes.len().max(at + len), 0);
            bytes[at..at + len].copy_from_slice(&new);
            file.write_at(&new, at as u64)?;
        }
    }
    Ok(false)
}

/// Runs until the power is cut.
fn run_until_cut(vfs: &impl Vfs, model: &mut Model, rng: &mut Rng) {
    loop {
        let mut after = model.now.clone();
        match operate(vfs, &mut after, rng) {
            Err(error) if error.kind == IoErrorKind::NoSpace => {}
            Ok(true) => model.steps.clear(),
            done => {
                model.steps.push((std::mem::replace(&mut model.now, after.clone()), after));
                if let Err(error) = done {
                    return assert_eq!((error.kind, error.code), (IoErrorKind::Other, 3));
                }
            }
        }
    }
}

fn survive_power_cuts<const WRITE: usize, const READ: usize, const ERASE: usize>() {
    for seed in 0..if is_full_run() { 60 } else { 4 } {
        let mut chip = formatted::<WRITE, READ, ERASE>(64 * KIB);
        let (mut model, mut rng) = (Model::default(), Rng(seed));
        for cut in 0..200 {
            chip = chip.restarted();
            // Most cuts hit the recovery from the cut before, and half of them leave a bit that flickers.
            let operations = [4, 8, 40, 400][rng.below(4)];
            let tear = if rng.below(2) == 0 { FLICKER } else { rng.below(TEARS) };
            chip.state().cut = Some((rng.below(operations), tear));
            let vfs = match FlashVfs::mount(chip.clone()) {
                Err(MountError::Driver(_)) => continue,
                mounted => mounted.unwrap_or_else(|error| panic!("seed {seed}, cut {cut}: {error}")),
            };
            let found = files_of(&vfs);
            assert!(model.allows(&found), "seed {seed}, cut {cut}");
            // The outcomes of earlier cuts stay possible until a sync.
            let before = std::mem::replace(&mut model.now, found);
            model.steps.push((before.clone(), before));
            run_until_cut(&vfs, &mut model, &mut rng);
        }
    }
}

#[test]
fn files_survive_repeated_power_cuts_with_write_units_of_1_byte() {
    survive_power_cuts::<1, 1, 4096>();
}

#[test]
fn files_survive_repeated_power_cuts_with_write_units_of_8_bytes_and_small_erase_blocks() {
    survive_power_cuts::<8, 8, 2048>();
}

#[test]
fn files_survive_repeated_power_cuts_with_write_units_of_32_bytes() {
    survive_power_cuts::<32, 4, 4096>();
}

#[test]
fn files_survive_repeated_power_cuts_with_write_units_of_256_bytes() {
    survive_power_cuts::<256, 1, 4096>();
}

#[test]
fn reads_show_every_change_at_once() {
    let vfs = FlashVfs::mount(Chip::<16>::blank(64 * KIB)).unwrap();
    let (mut files, mut rng, mut refused) = (Files::new(), Rng(1), 0);
    for step in 0..3000 {
        let mut after = files.clone();
        match operate(&vfs, &mut after, &mut rng) {
            Ok(_) => files = after,
            Err(error) => {
                assert_eq!(error.kind, IoErrorKind::NoSpace);
                refused += 1;
            }
        }
        assert!(files_of(&vfs) == files, "step {step}");
    }
    assert!(refused > 0, "the chip was never full");
}
