//! `disk`: what the disk gives. Each write is a `pwrite` to the end of a preallocated file and, if synced, an
//! `fdatasync` of its own, one at a time. Nothing is read back.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

use rustix::fs::{FallocateFlags, fallocate};

use super::null::Null;
use super::{Config, Engine};

pub struct Disk {
    file: File,
    end: Mutex<u64>,
    sync: bool,
}

impl Disk {
    pub fn open(config: &Config) -> Self {
        let file = File::create_new(config.dir.join("log")).expect("a new file");
        fallocate(&file, FallocateFlags::empty(), 0, config.data_bytes_max.max(1)).expect("fallocate");
        file.sync_all().expect("fsync");
        Self { file, end: Mutex::new(0), sync: config.sync }
    }
}

impl Engine for Disk {
    fn put(&self, key: &[u8], value: &[u8]) {
        let record = [key, value].concat();
        let mut end = self.end.lock().expect("no writer failed");
        self.file.write_all_at(&record, *end).expect("pwrite");
        *end += record.len() as u64;
        if self.sync {
            self.file.sync_data().expect("fdatasync");
        }
    }

    fn get(&self, key: &[u8], look: &mut dyn FnMut(&[u8])) -> bool {
        Null.get(key, look)
    }

    fn scan(&self, from: &[u8], count: usize, look: &mut dyn FnMut(&[u8], &[u8])) -> usize {
        Null.scan(from, count, look)
    }
}
