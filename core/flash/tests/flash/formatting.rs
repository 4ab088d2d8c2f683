//! A power cut at every step of a format, and a second one at the mount after it.

use nokv_core::vfs::Vfs;
use nokv_flash::{FlashStore, FlashVfs, MountError};

use crate::chip::{Chip, Rng, TEARS};
use crate::model::{Model, blank, contents, key, open};
use crate::{KIB, put, sampled};

/// A chip with a store of several ranges, which is full if `keys` do not fit.
fn filled<const W: usize>(keys: usize) -> (Chip<W, 1, 4096>, Model) {
    let chip = blank(64 * KIB);
    let mut store = open(&chip).unwrap();
    for index in 0..keys {
        match store.set(&key(index), &[index as u8; 200]) {
            Err(error) if error.is_no_space() => break,
            result => result.unwrap(),
        }
    }
    (chip, contents(&store))
}

/// Calls `check` with the chip as each possible power cut in `format` leaves it.
fn cut_everywhere<const W: usize>(
    chip: &Chip<W, 1, 4096>,
    format: impl Fn(Chip<W, 1, 4096>) -> bool,
    mut check: impl FnMut(Chip<W, 1, 4096>),
) {
    for seed in 0..sampled(1, 20) {
        for tear in 0..TEARS {
            for step in 0.. {
                let cut = chip.restarted();
                cut.state().rng = Rng(1 + seed * 1000 + step as u64);
                cut.state().cut = Some((step, tear));
                if format(cut.clone()) {
                    break;
                }
                assert!(cut.state().is_off, "the format failed without a power cut");
                check(cut.restarted());
            }
        }
    }
}

fn check_store<const W: usize>(keys: usize, format: impl Fn(Chip<W, 1, 4096>) -> bool) {
    let (chip, before) = filled::<W>(keys);
    let mut rng = Rng(7);
    let mut outcomes = [0; 2];
    cut_everywhere(&chip, format, |chip| {
        chip.state().cut = Some((rng.below(24) >> rng.below(3), rng.below(TEARS)));
        let second_cut = FlashStore::mount(chip.clone(), 16 * KIB).map(drop);
        assert!(second_cut.is_ok() || chip.state().is_off, "{second_cut:?}");

        let chip = chip.restarted();
        let mut store = open(&chip).unwrap();
        let mut found = contents(&store);
        assert!(found.is_empty() || found == before, "{} of {} keys are left", found.len(), before.len());
        outcomes[usize::from(found.is_empty())] += 1;

        // No later mount may take unstable bits for a format that it has to finish.
        found.insert(key(0), b"new".to_vec());
        store.set(&key(0), b"new").unwrap();
        for _ in 0..4 {
            assert!(contents(&open(&chip).unwrap()) == found, "an acknowledged write is lost");
        }
    });
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

#[test]
fn an_interrupted_format_leaves_all_keys_or_none() {
    for keys in [60, 1000] {
        check_store::<1>(keys, |chip| FlashStore::format(chip, 16 * KIB).is_ok());
        check_store::<32>(keys, |chip| FlashVfs::format(chip).is_ok());
    }
}

#[test]
fn an_interrupted_format_leaves_all_files_or_none() {
    let chip: Chip<4, 1, 4096> = blank(64 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    let files = [("a", vec![1; 9000]), ("b", vec![2; 5000])];
    for (name, bytes) in &files {
        put(&vfs, name, bytes);
    }

    let check = |chip| {
        let vfs = FlashVfs::mount(chip).unwrap();
        if !vfs.list("").unwrap().is_empty() {
            assert!(files.iter().all(|(name, bytes)| crate::contents(&vfs, name) == *bytes));
        }
    };
    cut_everywhere(&chip, |chip| FlashVfs::format(chip).is_ok(), check);
}

#[test]
fn an_interrupted_format_of_foreign_data_leaves_it_refused_or_empty() {
    let chip: Chip<4, 1, 4096> = Chip::with_image(Rng(1).bytes(64 * KIB));
    let check = |chip| match FlashStore::mount(chip, 16 * KIB) {
        Ok(store) => assert_eq!(store.scan(b"", None).count(), 0),
        Err(refused) => assert_eq!(refused.chip, Some(MountError::Foreign)),
    };
    cut_everywhere(&chip, |chip| FlashStore::format(chip, 16 * KIB).is_ok(), check);
}

#[test]
fn the_notice_of_release_0_10_0_makes_a_mount_finish_the_format() {
    let mut image = filled::<4>(20).0.state().bytes.clone();
    let notice = &mut image[60 * KIB..];
    notice.fill(0xff);
    notice[..14].copy_from_slice(b"\0NKF\x03\x00\x10\x00\x00\x10\x00\x00\x04\x00");
    notice[18..20].copy_from_slice(&[15, 0]);
    notice[44] = 0;
    notice[50..54].copy_from_slice(b"\xaa\x67\xb7\xb0");
    notice[4092..].copy_from_slice(b"\x00\x5a\x00\xa5");

    let chip: Chip<4, 1, 4096> = Chip::with_image(image);
    assert!(contents(&open(&chip).unwrap()).is_empty());
}
