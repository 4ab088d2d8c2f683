//! A store below `Vfs` wrappers, and its conversion to files. `tests/engine/tests/store.rs` opens it with
//! `Db`.

use nokv_core::vfs::IoErrorKind;
use nokv_core::{Error, Result, Store, Vfs};
use nokv_flash::{FlashStore, FlashVfs};
use nokv_vfs_mem::{FaultFs, Op, Rule};

use crate::chip::{Chip, Rng, TEARS};
use crate::model::{Change, Model, blank, contents, key, mount, open, write};
use crate::wrapper::{Mode, Wrapper};
use crate::{KIB, is_full_run};

fn open_wrapped(chip: &Chip, mode: Mode) -> Result<Store<Wrapper<FlashVfs>>> {
    let capacity = chip.state().bytes.len() as u64;
    Store::open(Wrapper(mount(chip)?, mode), "db", 20 * KIB, capacity)
}

/// A store with so many keys, or as many as fit.
fn with_keys(keys: usize) -> (Chip, Model) {
    let chip = blank(128 * KIB);
    let mut store = open(&chip).unwrap();
    let pairs = (0..keys).map(|number| (key(number), vec![number as u8; 100]));
    (chip, pairs.take_while(|(key, value)| store.set(key, value).is_ok()).collect())
}

#[test]
fn a_forwarding_wrapper_gives_the_same_results_and_the_same_image() {
    for mode in [Mode::Forwards, Mode::SplitsWrites] {
        let (chips, mut rng, mut refused) = ([blank(160 * KIB), blank(160 * KIB)], Rng(1), 0);
        for _ in 0..8 {
            let (mut direct, mut wrapped) =
                (open(&chips[0]).unwrap(), open_wrapped(&chips[1], mode).unwrap());
            for _ in 0..60 {
                let count = rng.below(3);
                let operation = |_| {
                    let (number, len) = (rng.below(400), rng.below(3) * rng.below(640));
                    (key(number).repeat(number % 21), (rng.below(6) > 0).then(|| rng.bytes(len)))
                };
                let change: Change = (0..=count).map(operation).collect();
                let written = write(&mut wrapped, &change).inspect_err(|_| refused += 1);
                assert_eq!(written, write(&mut direct, &change));
                let (start, end) = (&change[0].0, Some(&change[count].0[..]));
                assert_eq!(wrapped.get(start), direct.get(start));
                assert!(wrapped.scan(start, end).unwrap().eq(direct.scan(start, end).unwrap()));
            }
            assert!(wrapped.maintain() == direct.maintain() && !wrapped.writes_files());
        }
        assert!(refused > 0 && chips[0].state().bytes == chips[1].state().bytes);
    }
}

#[test]
fn a_wrapper_reads_the_golden_images_without_changing_them() {
    for image in [
        &include_bytes!("v2.img")[..],
        include_bytes!("../../../../tests/compat/golden/flash/firmware-256k.img"),
    ] {
        let chip = Chip::with_image(image.to_vec());
        assert!(contents(&open_wrapped(&chip, Mode::Forwards).unwrap()) == contents(&open(&chip).unwrap()));
        assert!(chip.state().bytes == image);
    }
}

#[test]
fn an_encrypting_wrapper_stores_no_plaintext() {
    for mode in [Mode::Encrypts, Mode::EncryptsAll] {
        let chip = blank(128 * KIB);
        open_wrapped(&chip, mode).unwrap().set(b"key", b"secret").unwrap();
        let store = open_wrapped(&chip, mode).unwrap();
        assert!(store.writes_files() && store.get(b"key").unwrap().unwrap() == b"secret");
        assert!(!chip.state().bytes.windows(6).any(|bytes| bytes == b"secret"));
    }
}

#[test]
fn an_encrypting_wrapper_refuses_a_plain_store_without_changing_it() {
    let chip = with_keys(10).0;
    let before = chip.state().bytes.clone();
    assert!(open_wrapped(&chip, Mode::EncryptsAll).err().unwrap().is_corrupt());
    assert!(chip.state().bytes == before);
}

#[test]
fn every_injected_fault_is_reported_and_no_space_writes_nothing() {
    for kind in [IoErrorKind::Other, IoErrorKind::NoSpace] {
        let write = || Rule::new(Op::Write, kind);
        for (rule, calls) in [(Rule::any(kind), 11), (write().short(5), 2), (write().afterwards(), 2)] {
            for skip in 0..calls {
                let chip: Chip = blank(64 * KIB);
                let fs = FaultFs::new(mount(&chip).unwrap());
                fs.add_rule(rule.clone().skip(skip));
                let Ok(mut store) = Store::open(fs, "db", 20 * KIB, 64 << 10) else { continue };
                match store.set(b"a", b"1") {
                    Ok(()) => assert!(store.get(b"a").is_err()),
                    Err(Error::OutcomeUnknown(_)) => {
                        assert!(matches!(store.delete(b"a"), Err(Error::ReadOnly(_))))
                    }
                    Err(error) => assert!(
                        error.is_no_space() && store.get(b"a") == Ok(None) && store.set(b"b", b"").is_ok()
                    ),
                }
                assert!(!store.writes_files());
            }
        }
    }
}

#[test]
fn a_second_open_through_a_wrapper_is_locked_out() {
    let vfs = Wrapper(mount(&with_keys(1).0).unwrap(), Mode::Forwards);
    let open = || Store::open(vfs.clone(), "db", 20 * KIB, 128 << 10);
    let first = open().unwrap();
    assert!(matches!(open(), Err(Error::Locked { .. })));
    drop(first);
    open().unwrap();
}

#[test]
fn an_export_loses_nothing_in_any_power_cut() {
    let ((original, model), mut rng) = (with_keys(100), Rng(1));
    for cut in 0.. {
        let chip = original.restarted();
        chip.state().cut = Some((cut / if is_full_run() { TEARS } else { 3 }, cut % TEARS));
        if open_wrapped(&chip, Mode::Buffers).is_ok() {
            return assert!(cut > 200, "{cut}");
        }
        assert!(chip.state().is_off);
        let chip = chip.restarted();
        chip.state().cut = Some((rng.below(16), rng.below(TEARS)));
        assert!(open(&chip).is_ok() || chip.state().is_off, "cut {cut}");
        for modes in [[Mode::Forwards, Mode::Buffers], [Mode::Buffers, Mode::Forwards]] {
            let (chip, mut model) = (chip.restarted(), model.clone());
            for mode in modes {
                open_wrapped(&chip, mode).unwrap().delete(&model.pop_first().unwrap().0).unwrap();
            }
            open(&chip).unwrap().delete(&model.pop_first().unwrap().0).unwrap();
            assert!(contents(&open(&chip).unwrap()) == model, "cut {cut}");
        }
    }
}

#[test]
fn an_export_without_space_keeps_the_store_and_leaves_no_files() {
    for keys in [500, usize::MAX] {
        let (chip, model) = with_keys(keys);
        assert_eq!(mount(&chip).unwrap().lock("db/LOCK").err().unwrap().kind, IoErrorKind::NoSpace);
        assert!(FlashStore::mount(chip, 20 * KIB).unwrap().scan(b"", None).map(Result::unwrap).eq(model));
    }
}

#[test]
fn exporting_a_sparse_store_keeps_its_contents_through_power_cuts() {
    let ((mut chip, mut model), mut rng) = (with_keys(usize::MAX), Rng(1));
    let mut store = open(&chip).unwrap();
    (300..model.len())
        .map(key)
        .for_each(|key| assert!(store.delete(&key).is_ok() && model.remove(&key).is_some()));
    for cut in 0..40 {
        chip.state().cut = Some((cut, rng.below(TEARS)));
        assert!(open_wrapped(&chip, Mode::Buffers).is_err() && chip.state().is_off);
        chip = chip.restarted();
        assert!(contents(&open(&chip).unwrap()) == model);
    }
    assert!(contents(&open_wrapped(&chip, Mode::Buffers).unwrap()) == model);
}

#[test]
fn a_store_that_fills_a_third_of_the_chip_is_exported() {
    let chip: Chip = blank(1024 * KIB);
    let mut store = open(&chip).unwrap();
    (0..11_000).for_each(|number| store.set(&key(number), &[1; 24]).unwrap());
    assert_eq!(contents(&open_wrapped(&chip, Mode::Buffers).unwrap()).len(), 11_000);
}
