//! The last 256 KiB of the flash of a Raspberry Pi Pico. The partition borrows the driver, and is not `Send`.

use core::cell::RefCell;

use embassy_embedded_hal::flash::partition::BlockingPartition;
use embassy_rp::Peripherals;
use embassy_rp::flash::{Blocking, Flash};
use embassy_sync::blocking_mutex::NoopMutex;
use nokv_flash::{FlashStore, MountError};

const CHIP_BYTES: usize = 2 << 20;
const STORE_BYTES: u32 = 256 << 10;
const RAM_BYTES: usize = 16 << 10;

pub fn count_boot(board: Peripherals) -> nokv_core::Result<u8> {
    let flash = NoopMutex::new(RefCell::new(Flash::<_, Blocking, CHIP_BYTES>::new_blocking(board.FLASH)));
    let partition = BlockingPartition::new(&flash, CHIP_BYTES as u32 - STORE_BYTES, STORE_BYTES);
    let mut store = match FlashStore::mount(partition, RAM_BYTES) {
        Err(refused) if refused.chip == Some(MountError::Foreign) => {
            FlashStore::format(refused.driver, RAM_BYTES)?
        }
        mounted => mounted?,
    };
    let boots = store.get(b"boots")?.map_or(0, |value| value[0]).wrapping_add(1);
    store.set(b"boots", &[boots])?;
    Ok(boots)
}
