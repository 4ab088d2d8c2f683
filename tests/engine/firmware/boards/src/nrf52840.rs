//! The first MiB of the QSPI flash of an nRF52840 DK. Its driver uses DMA.

use embassy_nrf::qspi::{Config, InterruptHandler, Qspi};
use embassy_nrf::{Peripherals, bind_interrupts, peripherals};
use nokv_core::Store;
use nokv_flash::FlashVfs;

const STORE_BYTES: u32 = 1 << 20;

bind_interrupts!(struct Interrupts {
    QSPI => InterruptHandler<peripherals::QSPI>;
});

pub fn open(p: Peripherals) -> nokv_core::Result<Store<FlashVfs>> {
    let mut config = Config::default();
    config.capacity = STORE_BYTES;
    let driver = Qspi::new(p.QSPI, Interrupts, p.P0_19, p.P0_17, p.P0_20, p.P0_21, p.P0_22, p.P0_23, config);
    Store::open(FlashVfs::mount(driver)?, "db", 16 << 10, STORE_BYTES.into())
}
