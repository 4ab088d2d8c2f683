//! What the tests of stores share.

use std::collections::BTreeMap;

use nokv_core::store::Batch;
use nokv_core::{Result, Store, Vfs};
use nokv_flash::{FlashVfs, MountError};

use crate::KIB;
use crate::chip::{Chip, Rewrite};

pub type Model = BTreeMap<Vec<u8>, Vec<u8>>;
/// Keys with their new values; `None` deletes.
pub type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// A formatted chip for a store.
pub fn blank<const W: usize, const R: usize, const E: usize>(capacity: usize) -> Chip<W, R, E> {
    crate::formatted(capacity)
}

/// Mounts the chip in the cheapest way that it allows.
pub fn mount<const W: usize, const R: usize, const E: usize>(
    chip: &Chip<W, R, E>,
) -> std::result::Result<FlashVfs, MountError> {
    let is_multiwrite = chip.state().rewrite == Rewrite::IsAllowed;
    if is_multiwrite { FlashVfs::mount_multiwrite(chip.clone()) } else { FlashVfs::mount(chip.clone()) }
}

pub fn open<const W: usize, const R: usize, const E: usize>(chip: &Chip<W, R, E>) -> Result<Store<FlashVfs>> {
    let capacity = chip.state().bytes.len() as u64;
    let ram_bytes = (12 * capacity.isqrt() as usize).max(20 * KIB);
    Store::open(mount(chip)?, "db", ram_bytes, capacity)
}

/// Eight bytes, in another order than their numbers.
pub fn key(number: usize) -> Vec<u8> {
    (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec()
}

pub fn write(store: &mut Store<impl Vfs>, change: &Change) -> Result<()> {
    let mut batch = Batch::new();
    for (key, value) in change {
        match value {
            Some(value) => batch.set(key, value),
            None => batch.delete(key),
        };
    }
    store.batch(&batch)
}

pub fn changed(model: &Model, change: &Change) -> Model {
    let mut model = model.clone();
    for (key, value) in change {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
    model
}

pub fn contents(store: &Store<impl Vfs>) -> Model {
    store.scan(b"", None).unwrap().map(Result::unwrap).collect()
}
