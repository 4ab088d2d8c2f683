//! Three stores behind one trait, on a chip of 2 MiB with erase blocks of 4 KiB. Every set is durable when it
//! returns.
#![no_std]

use embassy_futures::block_on;
use embassy_sync::blocking_mutex::raw::NoopRawMutex;
use embedded_storage::nor_flash::{ErrorType, NorFlash};
use embedded_storage_async::nor_flash as asynchronous;
use nokv_core::Store;
use nokv_flash::{FlashStore, FlashVfs};
use sequential_storage::cache::Cache;
use sequential_storage::cache::key_pointers::ArrayKeyPointers;
use sequential_storage::cache::page_pointers::ArrayPagePointers;
use sequential_storage::cache::page_states::ArrayPageStates;
use sequential_storage::map::{MapConfig, MapStorage};

pub const CAPACITY: usize = 2 << 20;
const BLOCK_BYTES: usize = 4096;
const BLOCKS: usize = CAPACITY / BLOCK_BYTES;

pub type Key = [u8; 8];
pub type Value = [u8; 24];

/// Keys are in another order than their numbers.
pub fn key(number: usize) -> Key {
    nokv_core::splitmix::nth(0, number as u64).to_le_bytes()
}

pub fn value(number: usize) -> Value {
    core::array::from_fn(|at| (number as u64).to_le_bytes()[at % 4].wrapping_add(at as u8))
}

/// Errors are panics without a message, so that no store's code size includes their formatting.
pub trait Subject<F> {
    /// Formats the chip if it is blank.
    fn open(flash: F) -> Self;
    fn set(&mut self, key: &Key, value: &Value);
    fn get(&mut self, key: &Key) -> Value;
}

#[track_caller]
fn ok<T, E>(result: Result<T, E>) -> T {
    let Ok(value) = result else { panic!() };
    value
}

pub struct Nokv(Store<FlashVfs>);

impl<F: NorFlash + Send + 'static> Subject<F> for Nokv {
    fn open(flash: F) -> Self {
        Self(ok(Store::open(ok(FlashVfs::mount(flash)), "db", 20 << 10, CAPACITY as u64)))
    }

    fn set(&mut self, key: &Key, value: &Value) {
        ok(self.0.set(key, value));
    }

    fn get(&mut self, key: &Key) -> Value {
        ok(ok(self.0.get(key)).unwrap_or_default().try_into())
    }
}

pub struct Direct<F>(FlashStore<F>);

impl<F: NorFlash> Subject<F> for Direct<F> {
    fn open(flash: F) -> Self {
        Self(ok(FlashStore::mount(flash, 20 << 10)))
    }

    fn set(&mut self, key: &Key, value: &Value) {
        ok(self.0.set(key, value));
    }

    fn get(&mut self, key: &Key) -> Value {
        ok(ok(self.0.get(key)).unwrap_or_default().try_into())
    }
}

pub struct Ekv<F: NorFlash>(ekv::Database<Async<F>, NoopRawMutex>);

impl<F: NorFlash> Subject<F> for Ekv<F> {
    fn open(flash: F) -> Self {
        let db = ekv::Database::new(Async(flash), ekv::Config::default());
        if block_on(db.mount()).is_err() {
            ok(block_on(db.format()));
        }
        Self(db)
    }

    fn set(&mut self, key: &Key, value: &Value) {
        let mut transaction = block_on(self.0.write_transaction());
        ok(block_on(transaction.write(key, value)));
        ok(block_on(transaction.commit()));
    }

    fn get(&mut self, key: &Key) -> Value {
        let mut value = Value::default();
        ok(block_on(block_on(self.0.read_transaction()).read(key, &mut value)));
        value
    }
}

/// All three caches, with about as much RAM as NoKV has.
type Caches = Cache<ArrayPageStates<BLOCKS>, ArrayPagePointers<BLOCKS>, ArrayKeyPointers<Key, 1000>, Key>;

pub struct Sequential<F: NorFlash>(MapStorage<Key, Async<F>, Caches>);

impl<F: NorFlash> Subject<F> for Sequential<F> {
    #[inline(always)]
    fn open(flash: F) -> Self {
        let cache = Cache::new(ArrayPageStates::new(), ArrayPagePointers::new(), ArrayKeyPointers::new());
        Self(MapStorage::new(Async(flash), MapConfig::new(0..CAPACITY as u32), cache))
    }

    fn set(&mut self, key: &Key, value: &Value) {
        ok(block_on(self.0.store_item(&mut [0; 32], key, value)));
    }

    fn get(&mut self, key: &Key) -> Value {
        ok(block_on(self.0.fetch_item(&mut [0; 32], key))).unwrap_or_default()
    }
}

/// A blocking driver behind the asynchronous traits of the other stores.
struct Async<F>(F);

fn address(page: ekv::flash::PageID, offset: usize) -> u32 {
    (page.index() * BLOCK_BYTES + offset) as u32
}

impl<F: NorFlash> ekv::flash::Flash for Async<F> {
    type Error = F::Error;

    fn page_count(&self) -> usize {
        BLOCKS
    }

    async fn erase(&mut self, page: ekv::flash::PageID) -> Result<(), F::Error> {
        self.0.erase(address(page, 0), address(page, BLOCK_BYTES))
    }

    async fn read(
        &mut self,
        page: ekv::flash::PageID,
        offset: usize,
        buf: &mut [u8],
    ) -> Result<(), F::Error> {
        self.0.read(address(page, offset), buf)
    }

    async fn write(&mut self, page: ekv::flash::PageID, offset: usize, bytes: &[u8]) -> Result<(), F::Error> {
        self.0.write(address(page, offset), bytes)
    }
}

impl<F: NorFlash> ErrorType for Async<F> {
    type Error = F::Error;
}

impl<F: NorFlash> asynchronous::ReadNorFlash for Async<F> {
    const READ_SIZE: usize = F::READ_SIZE;

    async fn read(&mut self, offset: u32, buf: &mut [u8]) -> Result<(), F::Error> {
        self.0.read(offset, buf)
    }

    fn capacity(&self) -> usize {
        CAPACITY
    }
}

impl<F: NorFlash> asynchronous::NorFlash for Async<F> {
    const WRITE_SIZE: usize = F::WRITE_SIZE;
    const ERASE_SIZE: usize = F::ERASE_SIZE;

    async fn erase(&mut self, from: u32, to: u32) -> Result<(), F::Error> {
        self.0.erase(from, to)
    }

    async fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), F::Error> {
        self.0.write(offset, bytes)
    }
}
