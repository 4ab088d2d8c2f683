//! Measures whether the embedded Redis server overlaps reads that miss the block cache.
//!
//! ```text
//! cold_reads [SECONDS]
//! ```
//! The server runs on a file system whose reads sleep for 200 µs, with twenty times more data than its block
//! cache holds. The program prints random `GET`s per second with one client and with 50, each for `SECONDS`
//! (2), and their ratio.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, Instant};

use nokv::core::vfs::{Capabilities, DirEntry, IoResult, OpenMode, StoreMedium, Vfs, VfsFile, VfsMap};
use nokv::redis::store::embedded::Embedded;
use nokv::redis::{Bound, Config};
use nokv::{CfId, Compression, Db, Options, StdFs};

const READ_DELAY: Duration = Duration::from_micros(200);
const KEYS: u64 = 200_000;
const VALUE_BYTES: usize = 400;
const CACHE_BYTES: usize = 4 << 20;
const CLIENTS: u64 = 50;

/// Off while the data is loaded.
static IS_SLOW: AtomicBool = AtomicBool::new(false);
static SLOW_READS: AtomicU64 = AtomicU64::new(0);

/// Delays each read. Concurrent reads overlap, as on an SSD.
#[derive(Clone)]
struct SlowFs<V>(V);

struct SlowFile<F>(F);

impl<V: Vfs> Vfs for SlowFs<V> {
    type File = SlowFile<V::File>;
    type Lock = V::Lock;

    fn store_medium(&self) -> StoreMedium<'_> {
        self.0.store_medium()
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        self.0.create(path).map(SlowFile)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.0.open(path, mode).map(SlowFile)
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.0.create_dir_all(path)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.0.rename(from, to)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.0.rename_noreplace(from, to)
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.0.link(from, to)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.0.unlink(path)
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.0.list(dir)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.0.size(path)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &str) -> IoResult<Self::Lock> {
        self.0.lock(path)
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        self.0.free_space(dir)
    }
}

impl<F: VfsFile> VfsFile for SlowFile<F> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        if IS_SLOW.load(Relaxed) {
            SLOW_READS.fetch_add(1, Relaxed);
            thread::sleep(READ_DELAY);
        }
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        self.0.write_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.0.allocate(offset, len)
    }

    fn sync(&self) -> IoResult<()> {
        self.0.sync()
    }

    fn size(&self) -> IoResult<u64> {
        self.0.size()
    }

    fn map(&self, len: u64) -> IoResult<Box<dyn VfsMap>> {
        self.0.map(len)
    }
}

fn connect(at: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(at)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    Ok(stream)
}

/// Sends inline commands and checks their replies.
fn exchange(stream: &mut TcpStream, request: &str, expected: &str) -> io::Result<()> {
    stream.write_all(request.as_bytes())?;
    let mut reply = vec![0; expected.len()];
    stream.read_exact(&mut reply)?;
    if reply == expected.as_bytes() {
        Ok(())
    } else {
        Err(io::Error::other(format!("unexpected reply: {}", String::from_utf8_lossy(&reply))))
    }
}

fn value(key: u64) -> String {
    key.to_string() + &"v".repeat(VALUE_BYTES - key.to_string().len())
}

fn load(at: SocketAddr) -> io::Result<()> {
    const BATCH: usize = 100;
    let mut stream = connect(at)?;
    for first in (0..KEYS).step_by(BATCH) {
        let sets: Vec<String> =
            (first..).take(BATCH).map(|key| format!("SET k:{key:012} {}\r\n", value(key))).collect();
        exchange(&mut stream, &sets.concat(), &"+OK\r\n".repeat(BATCH))?;
    }
    Ok(())
}

/// Reads random keys until `end`, and returns their number.
fn read_until(at: SocketAddr, mut state: u64, end: Instant) -> io::Result<u64> {
    let mut stream = connect(at)?;
    let mut gets = 0;
    while Instant::now() < end {
        // Knuth's linear congruential generator; only its high bits are random enough.
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let key = (state >> 33) % KEYS;
        let expected = format!("${VALUE_BYTES}\r\n{}\r\n", value(key));
        exchange(&mut stream, &format!("GET k:{key:012}\r\n"), &expected)?;
        gets += 1;
    }
    Ok(gets)
}

/// Prints and returns the `GET`s per second of `clients` clients.
fn measure(at: SocketAddr, clients: u64, duration: Duration) -> io::Result<f64> {
    SLOW_READS.store(0, Relaxed);
    let start = Instant::now();
    let readers: Vec<_> = (0..clients)
        .map(|client| thread::spawn(move || read_until(at, (clients << 32) | client, start + duration)))
        .collect();
    let mut gets = 0;
    for reader in readers {
        gets += reader.join().expect("a client panicked")?;
    }
    let rate = gets as f64 / start.elapsed().as_secs_f64();
    let reads = SLOW_READS.load(Relaxed) as f64 / gets as f64;
    println!("cold GETs, clients: {clients:2}  {rate:8.0} per second  {reads:.2} file reads each");
    Ok(rate)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seconds: f64 = std::env::args().nth(1).as_deref().unwrap_or("2").parse()?;
    let duration = Duration::try_from_secs_f64(seconds)?;
    let dir = tempfile::tempdir()?;
    let options = Options {
        block_cache_bytes: CACHE_BYTES,
        compression: Compression::None,
        ..Options::new(dir.path())
    };
    let db = Db::open_on(SlowFs(StdFs::new()), options)?;
    let backend = Arc::new(Embedded::new(db.clone()).expect("the column families are created"));
    let config = Config { port: 0, dir: dir.path().to_owned(), ..Config::default() };
    let bound = Bound::bind(config).expect("a port is free");
    let at = bound.local_addrs()[0];
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let server = thread::spawn(move || bound.run(backend, stopped).expect("the server runs"));

    load(at)?;
    // Empties the memtable, and leaves one table to read for each key.
    db.compact_range(CfId::DEFAULT, None, None)?;
    IS_SLOW.store(true, Relaxed);
    let alone = measure(at, 1, duration)?;
    let together = measure(at, CLIENTS, duration)?;
    println!("cold GETs, {CLIENTS} clients to one: {:.1}", together / alone);

    stop.send(()).expect("the server is still running");
    server.join().expect("the server panicked");
    Ok(())
}
