//! A `Vfs` wrapper with only the required methods.

use nokv_core::vfs::{Capabilities, DirEntry, IoResult, OpenMode, Vfs, VfsFile, VfsMap};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Forwards,
    SplitsWrites,
    /// Reads into its own buffer, as a cache does.
    Buffers,
    /// Only tables and logs.
    Encrypts,
    EncryptsAll,
}

#[derive(Clone)]
pub struct Wrapper<T>(pub T, pub Mode);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl<T> Wrapper<T> {
    fn wrap<F>(&self, path: &str, file: F) -> Wrapper<F> {
        let has_keys = path.contains("wal/") || path.contains("tables/");
        Wrapper(file, if self.1 == Mode::Encrypts && !has_keys { Mode::Forwards } else { self.1 })
    }

    fn cipher(&self, bytes: &mut [u8]) {
        if matches!(self.1, Mode::Encrypts | Mode::EncryptsAll) {
            bytes.iter_mut().for_each(|byte| *byte ^= 0x5a);
        }
    }
}

impl<V: Vfs> Vfs for Wrapper<V> {
    type File = Wrapper<V::File>;
    type Lock = V::Lock;

    forward! {
        capabilities() -> Capabilities;
        create_dir_all(path: &str) -> IoResult<()>;
        rename(from: &str, to: &str) -> IoResult<()>;
        rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        link(from: &str, to: &str) -> IoResult<()>;
        unlink(path: &str) -> IoResult<()>;
        list(dir: &str) -> IoResult<Vec<DirEntry>>;
        size(path: &str) -> IoResult<u64>;
        sync_dir(dir: &str) -> IoResult<()>;
        lock(path: &str) -> IoResult<V::Lock>;
        free_space(dir: &str) -> IoResult<u64>;
        allocation_bytes() -> u64;
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        Ok(self.wrap(path, self.0.create(path)?))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        Ok(self.wrap(path, self.0.open(path, mode)?))
    }
}

impl<F: VfsFile> VfsFile for Wrapper<F> {
    forward! {
        set_len(len: u64) -> IoResult<()>;
        allocate(offset: u64, len: u64) -> IoResult<()>;
        sync() -> IoResult<()>;
        size() -> IoResult<u64>;
        map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        if self.1 == Mode::Buffers {
            buf.fill(0);
        }
        self.0.read_at(buf, offset).inspect(|len| self.cipher(&mut buf[..*len]))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        let mut bytes = bytes.to_vec();
        self.cipher(&mut bytes);
        let step = if self.1 == Mode::SplitsWrites { 7 } else { bytes.len().max(1) };
        bytes
            .chunks(step)
            .zip((offset..).step_by(step))
            .try_for_each(|(piece, at)| self.0.write_at(piece, at))
    }
}
