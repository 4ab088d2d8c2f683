//! A `Vfs` wrapper.

use nokv_core::vfs::{Capabilities, DirEntry, IoResult, OpenMode, StoreMedium, Vfs, VfsFile, VfsMap};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Forwards,
    /// Keeps the default of `store_medium`.
    Forgets,
    /// Asks for a store on files.
    Files,
    /// The same, and encrypts them.
    Encrypts,
    /// Encrypts, and keeps the default of `store_medium`, as the wrappers for release 0.8.0 do.
    EncryptsAndForgets,
}

#[derive(Clone)]
pub struct Wrapper<T>(pub T, pub Mode);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl<T> Wrapper<T> {
    fn cipher(&self, bytes: &mut [u8]) {
        if matches!(self.1, Mode::Encrypts | Mode::EncryptsAndForgets) {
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

    fn store_medium(&self) -> StoreMedium<'_> {
        match self.1 {
            Mode::Forwards => self.0.store_medium(),
            Mode::Forgets | Mode::EncryptsAndForgets => StoreMedium::Unstated,
            Mode::Files | Mode::Encrypts => StoreMedium::Files,
        }
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        Ok(Wrapper(self.0.create(path)?, self.1))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        Ok(Wrapper(self.0.open(path, mode)?, self.1))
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
        self.0.read_at(buf, offset).inspect(|len| self.cipher(&mut buf[..*len]))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        let mut bytes = bytes.to_vec();
        self.cipher(&mut bytes);
        self.0.write_at(&bytes, offset)
    }
}
