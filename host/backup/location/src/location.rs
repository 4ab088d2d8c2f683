//! Selects the file system of an address, and forwards [`Vfs`] calls to it.

use std::path::Path;

use nokv_core::vfs::{Anchor, Capabilities, DirEntry, IoResult, OpenMode, Vfs, VfsFile, VfsMap};
use nokv_db::{Error, StdFs};

use crate::S3;
#[cfg(feature = "encryption")]
use crate::encrypted;
use crate::error::{LocationError, Result};
#[cfg(feature = "s3")]
use crate::s3;

/// What to do about an encrypted backup that was opened without a key.
pub const KEY_HINT: &str = if cfg!(feature = "encryption") {
    "pass its key with --encryption-key FILE, or to a server as nokv-backup-encryption-key"
} else {
    "build nokv with the feature encryption: cargo build --release --features encryption"
};

/// The file system of an address. Paths on it start with that address.
#[derive(Clone)]
pub enum Location {
    /// In a local directory.
    Local(StdFs),
    /// In an S3 bucket.
    #[cfg(feature = "s3")]
    S3(s3::Bucket),
    /// Encrypted, in another location.
    #[cfg(feature = "encryption")]
    Encrypted(encrypted::Encrypted),
}

/// An open file of a [`Location`].
pub enum File {
    /// In a local directory.
    Local(<StdFs as Vfs>::File),
    /// In an S3 bucket.
    #[cfg(feature = "s3")]
    S3(Box<s3::Object>),
    /// Encrypted, in another location.
    #[cfg(feature = "encryption")]
    Encrypted(Box<encrypted::EncryptedFile>),
}

/// Returns whether `path` is a URL. As a path it would name a directory such as `s3:`, which nobody intends.
pub fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.split_once("://").is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

impl Location {
    fn of(address: &str) -> Result<Self> {
        if !is_url(address.as_ref()) {
            return Ok(Self::Local(StdFs::new()));
        }
        if !address.starts_with(S3) {
            return Err(LocationError::new(
                "unknown kind of address",
                address,
                "use a directory or s3://BUCKET/PREFIX",
            ));
        }
        #[cfg(feature = "s3")]
        return s3::Bucket::connect(address).map(Self::S3);
        #[cfg(not(feature = "s3"))]
        Err(LocationError::new(
            "this build of nokv does not support S3",
            address,
            "build nokv with the feature s3: cargo build --release --features s3",
        ))
    }

    /// Opens `address`. With a `key_file`, its files are encrypted.
    ///
    /// # Errors
    /// If the address, the S3 settings or the keys are unusable, or the build lacks the feature.
    pub fn with_key(address: &str, key_file: Option<&Path>) -> Result<Self> {
        key_file.map_or_else(|| Self::of(address), |file| Self::encrypted(address, file))
    }

    /// Like [`Location::of`], for backups that are encrypted with the keys in `key_file`.
    #[cfg(feature = "encryption")]
    fn encrypted(address: &str, key_file: &Path) -> Result<Self> {
        encrypted::Encrypted::new(Self::of(address)?, address, key_file).map(Self::Encrypted)
    }

    #[cfg(not(feature = "encryption"))]
    fn encrypted(_: &str, _: &Path) -> Result<Self> {
        Err(LocationError::new(
            "this build of nokv does not support encrypted backups",
            "--encryption-key",
            KEY_HINT,
        ))
    }

    /// Returns the failure to report for an error of this file system, if more is known than the error holds.
    #[cfg_attr(
        not(any(feature = "s3", feature = "encryption")),
        expect(unused_variables, reason = "local errors are complete")
    )]
    pub fn explain(&self, error: &Error) -> Option<LocationError> {
        match self {
            Self::Local(_) => None,
            #[cfg(feature = "s3")]
            Self::S3(bucket) => bucket.explain(error),
            #[cfg(feature = "encryption")]
            Self::Encrypted(fs) => fs.explain(error),
        }
    }
}

/// Implements trait methods by calling them on the value in the enum.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $($argument: $kind),*) -> $result {
            match self {
                Self::Local(inner) => inner.$name($($argument),*),
                #[cfg(feature = "s3")]
                Self::S3(inner) => inner.$name($($argument),*),
                #[cfg(feature = "encryption")]
                Self::Encrypted(inner) => inner.$name($($argument),*),
            }
        }
    )*};
}

impl Vfs for Location {
    type File = File;
    type Lock = Box<dyn Send + Sync>;

    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        match self {
            Self::Local(fs) => fs.anchor(dir).map(|(fs, anchor)| (Self::Local(fs), anchor)),
            #[cfg(feature = "s3")]
            Self::S3(_) => Ok((self.clone(), Anchor::default())),
            #[cfg(feature = "encryption")]
            Self::Encrypted(fs) => fs.anchor(dir).map(|(fs, anchor)| (Self::Encrypted(fs), anchor)),
        }
    }

    forward! {
        fn capabilities() -> Capabilities;
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        fn link(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
        fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
        fn size(path: &str) -> IoResult<u64>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn free_space(dir: &str) -> IoResult<u64>;
    }

    fn create(&self, path: &str) -> IoResult<File> {
        match self {
            Self::Local(fs) => fs.create(path).map(File::Local),
            #[cfg(feature = "s3")]
            Self::S3(bucket) => bucket.create(path).map(|object| File::S3(object.into())),
            #[cfg(feature = "encryption")]
            Self::Encrypted(fs) => fs.create(path).map(|file| File::Encrypted(file.into())),
        }
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<File> {
        match self {
            Self::Local(fs) => fs.open(path, mode).map(File::Local),
            #[cfg(feature = "s3")]
            Self::S3(bucket) => bucket.open(path, mode).map(|object| File::S3(object.into())),
            #[cfg(feature = "encryption")]
            Self::Encrypted(fs) => fs.open(path, mode).map(|file| File::Encrypted(file.into())),
        }
    }

    fn lock(&self, path: &str) -> IoResult<Self::Lock> {
        Ok(match self {
            Self::Local(fs) => Box::new(fs.lock(path)?),
            #[cfg(feature = "s3")]
            Self::S3(bucket) => Box::new(bucket.lock(path)?),
            #[cfg(feature = "encryption")]
            Self::Encrypted(fs) => fs.lock(path)?,
        })
    }
}

impl VfsFile for File {
    forward! {
        fn read_at(buf: &mut [u8], offset: u64) -> IoResult<usize>;
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn allocate(offset: u64, len: u64) -> IoResult<()>;
        fn write_back() -> IoResult<()>;
        fn sync() -> IoResult<()>;
        fn size() -> IoResult<u64>;
        fn map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
