//! The stored format of a store, and what flipped bits and worse damage cost.

use nokv_core::formats::crc::crc32c;
use nokv_core::{Result, Store};
use nokv_flash::{FlashVfs, Image};

use crate::chip::{Chip, Rewrite, Rng};
use crate::model::{Change, Model, changed, contents, key, mount, open, write};
use crate::{KIB, is_full_run};

/// Format version 2. Never rewrite it: a new version gets a new file.
const GOLDEN: &[u8] = include_bytes!("v2.img");

/// A store with several leaves, appends, deletes, a log and retired blocks.
fn sample() -> (Vec<u8>, Model) {
    let chip = <Chip>::blank(64 * KIB).with_rewrite(Rewrite::IsAllowed);
    (0..2).for_each(|_| drop(mount(&chip).unwrap()));
    let (mut rng, mut model) = (Rng(1), Model::new());
    let mut store = open(&chip).unwrap();
    for number in 0..400 {
        let operation = |_| (key(rng.below(60)), (rng.below(6) > 0).then(|| rng.bytes(number % 200)));
        let change: Change = (0..if number % 10 == 0 { 3 } else { 1 }).map(operation).collect();
        write(&mut store, &change).unwrap();
        model = changed(&model, &change);
    }
    (chip.state().bytes.clone(), model)
}

fn open_image(bytes: Vec<u8>) -> Result<(FlashVfs, Store<FlashVfs>)> {
    let vfs = FlashVfs::mount(<Chip>::with_image(bytes))?;
    Ok((vfs.clone(), Store::open(vfs, "db", 20 * KIB, 64 << 10)?))
}

/// The blocks that are in use.
fn live_blocks() -> Vec<usize> {
    let is_live = |at: &usize| GOLDEN[*at] == 0 && GOLDEN[at + 4092] == 0xff;
    (0..GOLDEN.len()).step_by(4096).filter(is_live).collect()
}

#[test]
fn the_golden_image_is_read_and_written() {
    let (bytes, model) = sample();
    let image = Image::from_bytes(GOLDEN.to_vec()).unwrap();
    assert!(image.has_store("db") && !image.has_store("other"));
    assert!(contents(&Store::open(image.vfs(), "db", 16 * KIB, 64 << 10).unwrap()) == model);
    assert!(bytes == GOLDEN && image.to_bytes() == GOLDEN && live_blocks().len() > 3);
}

#[test]
fn a_flipped_bit_is_corrected_and_reported() {
    let (model, mut reported) = (sample().1, 0);
    for block in live_blocks() {
        let is_tried = |offset: &usize| is_full_run() || *offset < 80 || offset.is_multiple_of(29);
        for at in (0..4096).filter(is_tried).map(|offset| block + offset) {
            let mut bytes = GOLDEN.to_vec();
            bytes[at] ^= 1 << (at % 8);
            let (vfs, mut store) = open_image(bytes).unwrap();
            assert!(contents(&store) == model, "byte {at}");
            if let Some(address) = vfs.corrected_bit() {
                assert!((at.saturating_sub(54)..=at).contains(&(address as usize)), "{at}: {address}");
                assert!(store.maintain().is_ok() && contents(&store) == model);
                reported += 1;
            }
            assert!(vfs.corrected_bit().is_some() || at - block >= 54);
        }
    }
    assert!(reported > 400, "{reported}");
}

#[test]
fn maintain_replaces_a_block_with_a_flipped_bit() {
    let model = sample().1;
    let chip: Chip = Chip::with_image(GOLDEN.to_vec());
    let leaf = live_blocks().into_iter().find(|at| GOLDEN[at + 5] == 1).unwrap();
    chip.state().bytes[leaf + 200] ^= 1;
    let mut store = open(&chip).unwrap();
    contents(&store);
    while store.maintain().unwrap() {}
    let (vfs, store) = open_image(chip.state().bytes.clone()).unwrap();
    assert!(contents(&store) == model && vfs.corrected_bit().is_none());
}

#[test]
fn a_corrupt_word_fails_only_nearby_reads_and_never_gives_a_wrong_value() {
    let (model, blocks, mut rng, mut failed) = (sample().1, live_blocks(), Rng(2), 0);
    for _ in 0..if is_full_run() { 3000 } else { 150 } {
        let chip: Chip = Chip::with_image(GOLDEN.to_vec());
        let at = blocks[rng.below(blocks.len())] + 4 * (rng.below(1024) >> rng.below(6));
        match rng.below(3) {
            0 => chip.state().unreadable.push(at),
            1 => chip.state().bytes[at..at + 4].fill(0),
            _ => chip.state().bytes[at..at + 4].copy_from_slice(&rng.bytes(4)),
        }
        let mut store = open(&chip).unwrap_or_else(|error| panic!("byte {at}: {error}"));
        let mut intact = 0;
        for key in (0..60).map(key) {
            match store.get(&key) {
                Ok(found) => assert!(found.as_ref() == model.get(&key), "byte {at}"),
                Err(error) => assert!(error.is_corrupt(), "{error}"),
            }
            intact += usize::from(store.set(&key, &[1; 50]).is_ok());
        }
        assert!(intact >= 20, "byte {at}: {intact}");
        failed += usize::from(store.scan(b"", None).unwrap().any(|pair| pair.is_err()));
    }
    assert!(failed > 20, "{failed}");
}

#[test]
fn malformed_headers_with_valid_checksums_cause_no_panic() {
    let (blocks, mut rng, mut opened) = (live_blocks(), Rng(3), 0);
    for _ in 0..500 {
        let (mut bytes, at) = (GOLDEN.to_vec(), blocks[rng.below(blocks.len())]);
        bytes[at + 5 + rng.below(40)] = rng.byte() >> rng.below(8);
        let crc = crc32c(&bytes[at..at + 50]);
        bytes[at + 50..at + 54].copy_from_slice(&crc.to_le_bytes());
        if let Ok((_, mut store)) = open_image(bytes) {
            let written = (0..20).filter(|number| store.set(&key(*number), &[1; 300]).is_ok()).count();
            opened += usize::from(written + store.scan(b"", None).unwrap().count() > 0);
        }
    }
    assert!((100..500).contains(&opened), "{opened}");
}
