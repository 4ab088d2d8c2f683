//! The objects of an uploaded checkpoint.
//!
//! ```text
//! HASH.piece          := 32 MiB of a file, or its end              HASH: their XXH3-128, 32 hexadecimal digits
//! checkpoint.manifest := json LF hash LF                           hash: the same of json
//! json                := {"format": 1, the fields of `Manifest`}
//! ```
//! A piece is named by its content, so a repeated transfer can tell which pieces it needs.

use nokv_core::vfs::{OpenMode, Vfs, VfsFile, join};
use nokv_db::{Error, Result};
use serde::{Deserialize, Serialize};

pub(super) const NAME: &str = "checkpoint.manifest";
pub(super) const PIECE: &str = ".piece";
const FORMAT: u64 = 1;
/// One piece is in memory at a time.
pub(super) const PIECE_BYTES: u64 = if cfg!(test) { 1000 } else { 32 << 20 };
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u64,
    /// Relative paths, each after its parent.
    pub(super) directories: Vec<String>,
    pub(super) files: Vec<File>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct File {
    pub(super) path: String,
    pub(super) bytes: u64,
    /// The hash of each piece.
    pub(super) pieces: Vec<String>,
}

pub(super) fn hash(bytes: &[u8]) -> String {
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128(bytes))
}

/// Returns the offset and length of each piece of a file.
pub(super) fn pieces(bytes: u64) -> impl Iterator<Item = (u64, usize)> {
    (0..bytes).step_by(PIECE_BYTES as usize).map(move |at| (at, PIECE_BYTES.min(bytes - at) as usize))
}

/// Reads the first `most` bytes of a file, or the whole file if it is shorter.
pub(super) fn read(fs: &impl Vfs, path: &str, most: u64) -> Result<Vec<u8>> {
    let read = fs.open(path, OpenMode::Read).and_then(|file| {
        let mut bytes = vec![0; file.size()?.min(most) as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    });
    read.map_err(|e| Error::io("read", path, e))
}

impl Manifest {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("numbers and strings are JSON");
        format!("{json}\n{}\n", hash(json.as_bytes())).into()
    }

    pub(super) fn load(fs: &impl Vfs, dir: &str) -> Result<Self> {
        let path = join(dir, NAME);
        let bytes = read(fs, &path, MANIFEST_BYTES_MAX)?;
        let damaged = |what| Error::corrupt(&path, 0, what);
        let json = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        if bytes[json.len()..] != *format!("\n{}\n", hash(json)).as_bytes() {
            return Err(damaged("the checksum of a checkpoint's manifest"));
        }
        let json: serde_json::Value = serde_json::from_slice(json).map_err(|_| damaged("JSON"))?;
        if json["format"] != FORMAT {
            return Err(Error::Unsupported {
                what: format!("checkpoint format {}", json["format"]),
                file: path.clone(),
            });
        }
        let manifest = serde_json::from_value(json).ok().filter(Self::is_sound);
        manifest.ok_or_else(|| damaged("the fields of a checkpoint's manifest"))
    }

    /// A path must not lead out of the database's directory, nor a hash out of the checkpoint's.
    fn is_sound(&self) -> bool {
        let is_name = |name: &str| {
            let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
            is_plain && !name.is_empty() && !name.starts_with('.')
        };
        let mut paths = self.directories.iter().chain(self.files.iter().map(|file| &file.path));
        paths.all(|path| path.split('/').all(is_name))
            && self.files.iter().all(|file| {
                file.pieces.len() as u64 == file.bytes.div_ceil(PIECE_BYTES)
                    && file.pieces.iter().all(|h| is_name(h))
            })
    }
}
