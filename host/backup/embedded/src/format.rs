//! The files of one history of a backup. Each appears whole, and all but the first are written once.
//!
//! ```text
//! WRITER                                             header `Holder`; no restore needs it
//! SUCCESSOR, PREDECESSOR                             empty; locked during the handover of a directory
//! CHAIN-FIRST-MS.base                              header `Base`; its body is the engine's manifest
//! pieces/HASH                                        up to 4 MiB of a table or a value-log segment
//! changes/SHARD/CHAIN-NUMBER-FROM-TO-HAS_BASE.log  header `Changes`; its body is operations as in the WAL
//!
//! file := {"format": 1 or 2, "name": its name, "header": ...} LF  length u32  LZ4 block  crc u32
//! ```
//! Numbers in names are decimal, and times are Unix milliseconds. `crc` is the CRC-32C of all bytes before
//! it. `HASH` is XXH3-128, seeded with the database id. Shards keep each listing small.
//!
//! Of the change files that are uploaded together, only the first advances the time. So one with `FROM` equal
//! to `TO` counts only if a later one does.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use nokv_core::formats::crc::crc32c;
use nokv_core::vfs::{Vfs, join};
use nokv_db::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::files::{is_encrypted, list, missing, read_ahead, read_file};
use crate::histories::FIRST_HISTORY;

/// A file has the lowest format that can hold it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Format {
    First = 1,
    /// An operation may have a pointer instead of a value. The pointer means nothing: the key keeps the value
    /// that it has.
    KeptValues = 2,
}

/// The end of the name of a base.
pub const BASE_SUFFIX: &str = ".base";
/// [`Error::Unsupported`] names this for an encrypted file that is read without a key.
pub const ENCRYPTED: &str = "encrypted backup";
/// Above the largest value, and the description of a base of 50 TiB.
const FILE_BYTES_MAX: u64 = 1 << 30;
pub(crate) const SHARDS: u64 = 64;
/// So many consecutive change files share a shard.
pub(crate) const SHARD_RUN: u64 = 1024;

/// The files of one history. Those of the first are at the top of the address, so that archive also stands for the
/// address.
#[derive(Debug, Clone)]
pub struct Archive<D> {
    pub(crate) fs: D,
    pub(crate) dir: String,
    pub(crate) history: String,
    /// A catalog leaves out the chains with a higher count.
    pub(crate) last_chain: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BaseName {
    /// Its upper half counts the chains, and its lower half is random.
    pub(crate) chain: u64,
    pub(crate) first_changes: u64,
    pub(crate) unix_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ChangesName {
    #[serde(rename = "history")]
    pub(crate) chain: u64,
    pub(crate) number: u64,
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    /// A base of the chain was complete. This tells a lost base from an unfinished one.
    pub(crate) has_base: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) database: u64,
    pub(crate) files: Vec<File>,
    /// The machine and the directory of the database. Empty up to release 0.6.
    #[serde(default)]
    pub(crate) host: String,
    /// The id of the change file before its first. `None` up to release 0.6.
    #[serde(default)]
    pub(crate) previous_file: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct File {
    /// Relative to the database's directory.
    pub(crate) path: String,
    pub(crate) bytes: u64,
    pub(crate) pieces: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// The seq before the first operation. A file may begin and end within a commit.
    pub(crate) since: u64,
    /// The last state of the files before it, and those that it completes.
    pub(crate) marks: Vec<Mark>,
    pub(crate) families: Vec<Families>,
    /// The ids of the previous file and of this one. In release 0.6 each process has one id, and in 0.5.0
    /// each chain.
    #[serde(default)]
    pub(crate) writers: (u64, u64),
    /// `None` up to release 0.7.
    #[serde(default)]
    pub(crate) author: Option<Author>,
}

/// Who wrote a change file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Author {
    /// As in a [`Base`].
    pub(crate) host: String,
    /// That host has written every file of the chain from this number on.
    pub(crate) first_file: u64,
}

/// The state of the database from a time on.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
    /// An index into [`Changes::families`].
    pub(crate) families: usize,
}

/// The column families by id, with `None` for a dropped one.
pub(crate) type Families = Vec<Option<String>>;

#[derive(Serialize, Deserialize)]
struct Envelope<H> {
    format: u64,
    name: String,
    header: H,
}

fn numbers<const N: usize>(name: &str, suffix: &str) -> Option<[u64; N]> {
    let numbers = name.strip_suffix(suffix)?.split('-').map(|field| field.parse().ok());
    numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
}

impl BaseName {
    pub(crate) fn parse(file: &str) -> Option<Self> {
        let [chain, first_changes, unix_ms] = numbers(file, BASE_SUFFIX)?;
        Some(Self { chain, first_changes, unix_ms }).filter(|name| name.file() == file && chain < 1 << 63)
    }

    pub(crate) fn file(&self) -> String {
        format!("{:016}-{:010}-{}{BASE_SUFFIX}", self.chain, self.first_changes, self.unix_ms)
    }
}

impl ChangesName {
    pub(crate) fn parse(file: &str) -> Option<Self> {
        let [chain, number, from_ms, to_ms, has_base] = numbers(file, ".log")?;
        Some(Self { chain, number, from_ms, to_ms, has_base: has_base == 1 })
            .filter(|name| name.file() == file)
    }

    pub(crate) fn file(&self) -> String {
        let Self { chain, number, from_ms, to_ms, has_base } = *self;
        format!("{chain:016}-{number:010}-{from_ms}-{to_ms}-{}.log", u8::from(has_base))
    }

    pub(crate) const fn shard(&self) -> u64 {
        self.number / SHARD_RUN % SHARDS
    }
}

impl Base {
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    pub(crate) fn pieces(&self) -> impl Iterator<Item = &String> {
        self.files.iter().flat_map(|file| &file.pieces)
    }
}

pub(crate) fn piece_name(database: u64, bytes: &[u8]) -> String {
    format!("{:032x}", xxhash_rust::xxh3::xxh3_128_with_seed(bytes, database))
}

/// The pieces to read back, because downloads are billed.
pub(crate) fn sample_of<'p>(pieces: impl Iterator<Item = &'p String>, seed: u64) -> Vec<String> {
    const ONE_IN: usize = 64;
    let mut all = Vec::from_iter(pieces);
    all.sort_by_key(|name| xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), seed));
    all.into_iter().step_by(ONE_IN).cloned().collect()
}

pub(crate) fn is_piece_name(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn encode(format: Format, name: String, header: &impl Serialize, body: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(&Envelope { format: format as u64, name, header })
        .expect("numbers and strings are JSON");
    let head = [&json[..], b"\n", &(body.len() as u32).to_le_bytes()].concat();
    let mut bytes = vec![0; head.len() + lz4_flex::block::get_maximum_output_size(body.len()) + 4];
    bytes[..head.len()].copy_from_slice(&head);
    let packed =
        lz4_flex::block::compress_into(body, &mut bytes[head.len()..]).expect("it has the maximum size");
    bytes.truncate(head.len() + packed);
    bytes.extend(crc32c(&bytes).to_le_bytes());
    bytes.shrink_to_fit();
    bytes
}

impl<D: Vfs> Archive<D> {
    /// Touches no file.
    pub fn new(fs: D, dir: &str) -> Self {
        Self { fs, dir: dir.to_owned(), history: FIRST_HISTORY.to_owned(), last_chain: u32::MAX }
    }

    /// The name of its history.
    pub fn history(&self) -> &str {
        &self.history
    }

    pub(crate) fn pieces_dir(&self) -> String {
        join(&self.dir, "pieces")
    }

    pub(crate) fn shard_dir(&self, shard: u64) -> String {
        join(&self.dir, &format!("changes/{shard:02}"))
    }

    /// The shards that have files.
    pub(crate) fn shards(&self) -> Result<Vec<u64>> {
        let entries = list(&self.fs, &join(&self.dir, "changes"))?;
        Ok(entries
            .iter()
            .filter_map(|entry| entry.name.parse().ok())
            .filter(|shard| *shard < SHARDS)
            .collect())
    }

    /// The change files in `shards` with their sizes, in order.
    pub(crate) fn changes_in(
        &self,
        shards: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<(ChangesName, u64)>> {
        let mut changes = Vec::new();
        read_ahead(
            shards.into_iter(),
            |shard| list(&self.fs, &self.shard_dir(shard)),
            |_, entries| {
                changes.extend(
                    entries?.iter().filter_map(|entry| Some((ChangesName::parse(&entry.name)?, entry.size))),
                );
                Ok::<_, Error>(())
            },
        )?;
        changes.sort_unstable();
        Ok(changes)
    }

    /// The change files of `chain` in the shards of `numbers`, in order.
    pub(crate) fn changes_around(
        &self,
        chain: u64,
        numbers: RangeInclusive<u64>,
    ) -> Result<Vec<(ChangesName, u64)>> {
        let runs = (numbers.start() / SHARD_RUN..=numbers.end() / SHARD_RUN).take(SHARDS as usize);
        let mut changes = self.changes_in(runs.map(|run| run % SHARDS))?;
        changes.retain(|(name, _)| name.chain == chain);
        Ok(changes)
    }

    pub(crate) fn piece_names(&self) -> Result<HashSet<String>> {
        Ok(list(&self.fs, &self.pieces_dir())?.into_iter().map(|entry| entry.name).collect())
    }

    /// Reads the description of a base, and fails unless a listing has all its pieces.
    pub(crate) fn read_whole_base(&self, name: BaseName) -> Result<(Base, Vec<u8>)> {
        let (base, manifest) = self.read_base(name)?;
        let stored = self.piece_names()?;
        let lost =
            base.pieces().find(|name| !stored.contains(*name)).map(|name| join(&self.pieces_dir(), name));
        lost.map_or(Ok((base, manifest)), |path| Err(missing("find", path)))
    }

    /// Oldest first.
    pub(crate) fn base_names(&self) -> Result<Vec<BaseName>> {
        let mut names = Vec::from_iter(
            list(&self.fs, &self.dir)?.iter().filter_map(|entry| BaseName::parse(&entry.name)),
        );
        names.sort_unstable();
        Ok(names)
    }

    pub(crate) fn read<H: DeserializeOwned>(&self, dir: &str, name: &str) -> Result<(H, Vec<u8>)> {
        let path = join(dir, name);
        let bytes = read_file(&self.fs, &path, FILE_BYTES_MAX)?;
        let damaged = |what| Error::corrupt(&path, 0, what);

        // An encrypted file would fail the checksum, and be reported as damaged.
        if is_encrypted(&bytes) {
            return Err(Error::Unsupported { what: ENCRYPTED.to_owned(), file: path });
        }
        let checked =
            bytes.split_last_chunk().filter(|(checked, crc)| crc32c(checked).to_le_bytes() == **crc);
        let mut lines =
            checked.ok_or_else(|| damaged("the checksum does not match"))?.0.splitn(2, |byte| *byte == b'\n');
        let json = lines.next().unwrap_or_default();
        let packed = lines.next().unwrap_or_default();

        // The format is checked first, so that the header of a later release is not reported as damaged.
        let envelope: Envelope<serde::de::IgnoredAny> =
            serde_json::from_slice(json).map_err(|_| damaged("the header is invalid"))?;
        if !(Format::First as u64..=Format::KeptValues as u64).contains(&envelope.format) {
            return Err(Error::Unsupported {
                what: format!("backup format {}", envelope.format),
                file: path,
            });
        }
        let envelope =
            serde_json::from_slice::<Envelope<H>>(json).ok().filter(|envelope| envelope.name == name);
        let header = envelope.ok_or_else(|| damaged("the header does not match the file's name"))?.header;

        // LZ4 expands by less than 256 times.
        let is_bounded =
            packed.first_chunk().is_some_and(|len| u32::from_le_bytes(*len) as usize / 256 <= packed.len());
        let body = is_bounded.then(|| lz4_flex::block::decompress_size_prepended(packed).ok()).flatten();
        Ok((header, body.ok_or_else(|| damaged("the body does not decompress"))?))
    }

    /// Also returns the engine's manifest.
    pub(crate) fn read_base(&self, name: BaseName) -> Result<(Base, Vec<u8>)> {
        let (base, manifest) = self.read::<Base>(&self.dir, &name.file())?;
        let is_plain = |part: &str| part.starts_with(char::is_alphanumeric) && !part.contains(['\\', ':']);
        if base.files.iter().all(|file| file.path.split('/').all(is_plain))
            && base.pieces().all(|name| is_piece_name(name))
        {
            return Ok((base, manifest));
        }
        Err(Error::corrupt(join(&self.dir, &name.file()), 0, "it names a file outside the database"))
    }

    /// Also returns the operations.
    pub(crate) fn read_changes(&self, name: ChangesName) -> Result<(Changes, Vec<u8>)> {
        self.read(&self.shard_dir(name.shard()), &name.file())
    }

    pub(crate) fn read_piece(&self, database: u64, name: &str) -> Result<Vec<u8>> {
        let path = join(&self.pieces_dir(), name);
        let bytes = read_file(&self.fs, &path, FILE_BYTES_MAX)?;
        if piece_name(database, &bytes) == name {
            Ok(bytes)
        } else {
            Err(Error::corrupt(path, 0, "the checksum does not match"))
        }
    }
}
