//! Writes an RDB file; see [`super::file`] for the format. Redis 5 and later load it, unless the data needs a
//! newer RDB version.
//!
//! Keys come from a [`View`], a consistent snapshot that blocks no writer. Only one string or element is in
//! memory at a time.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::{self, Head, Kind, SPACES, SYSTEM_FUNCTION, SYSTEM_SPACES, chunked};
use nokv_redis_data::rdb::producers;

use super::file::{MAGIC, MAGIC_VALKEY, OP_ABOUT, OP_DATABASE, OP_END, OP_EXPIRY_MS, OP_FUNCTION};
use super::writer::{push_length, push_string, type_of};
use super::*;
use crate::commands::connection::REDIS_VERSION;
use crate::commands::transfer::score;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, Stored, Table, View};
use crate::store::keyspace::{Keyspace, in_order, in_redis_order, packed_elements, part_of};

/// The aux field of a full sync that names the database selected in the replication stream.
pub(crate) const ABOUT_STREAM_DB: &[u8] = b"repl-stream-db";
/// The aux field of a dump that a gateway has saved.
pub(super) const ABOUT_GATEWAY: &[u8] = b"nokv-gateway";

const STOPPED: Fail = Fail::of("ERR the dump was stopped");

/// A snapshot of all databases.
pub struct Source {
    /// For a full sync: the database selected in the replication stream that follows.
    pub stream_db: Option<u8>,
    /// The kind of server that must be able to load the file, which decides the RDB dialect.
    pub target: Target,
    /// Expired keys are written too. Other replicas still have them, so a promoted replica must send their
    /// deletion.
    pub(crate) is_for_replica: bool,
    pub(super) is_saved_by_gateway: bool,
    view: Box<dyn View>,
    pub(crate) backend: Arc<dyn Backend>,
    /// Unix time minus the time of the store's clock.
    clock_offset_ms: i64,
    now: u64,
}

impl Source {
    /// Takes a snapshot of the committed data. Returns `None` if the store has no views.
    ///
    /// # Errors
    /// A storage error.
    pub fn new(keys: &mut Keyspace, unix_ms: u64) -> Answer<Option<Self>> {
        let Some(view) = keys.txn().backend().view()? else { return Ok(None) };
        Ok(Some(Self {
            stream_db: None,
            target: Target::default(),
            is_for_replica: false,
            is_saved_by_gateway: false,
            view,
            backend: keys.txn().backend().clone(),
            clock_offset_ms: keys.txn().backend().clock_offset_ms(),
            now: unix_ms,
        }))
    }

    /// The space of each database. On a cluster, only the view knows which mapping belongs to its keys.
    fn spaces(&self) -> Answer<[u8; SPACES]> {
        let mut row = self.view.scan(Table::System, SYSTEM_SPACES, Some(&[SYSTEM_SPACES, b"\0"].concat()))?;
        if row.advance()? {
            Ok(redis::decode_spaces(&row.entry()?.value)?)
        } else {
            Ok(std::array::from_fn(|space| space as u8))
        }
    }

    /// The Unix time of a stored expiry.
    const fn wall_ms(&self, store_ms: u64) -> u64 {
        store_ms.saturating_add_signed(self.clock_offset_ms)
    }
}

/// Statistics of a written RDB file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Written {
    /// Keys.
    pub keys: u64,
    /// Bytes.
    pub bytes: u64,
    /// Keys omitted from the file. Always 0, because every type has an RDB encoding.
    pub left_out: u64,
}

/// A writer that tracks the byte count and CRC.
struct Out<'o> {
    to: &'o mut dyn Write,
    bytes: u64,
    crc: u64,
}

impl Out<'_> {
    fn push(&mut self, bytes: &[u8]) -> Answer<()> {
        self.bytes += bytes.len() as u64;
        self.crc = crc64_on(self.crc, bytes);
        self.to.write_all(bytes).map_err(|error| not_written(&error))
    }

    fn length(&mut self, len: usize) -> Answer<()> {
        let mut encoded = Vec::with_capacity(9);
        push_length(&mut encoded, len as u64);
        self.push(&encoded)
    }

    fn string(&mut self, bytes: &[u8]) -> Answer<()> {
        self.length(bytes.len())?;
        self.push(bytes)
    }
}

/// Converts an I/O error of the dump into a client error.
pub(crate) fn not_written(error: &io::Error) -> Fail {
    Fail::text(format!("ERR the dump cannot be written: {error}"))
}

/// Writes everything that `source` has to `to`, which should be buffered.
///
/// # Errors
/// A storage or write error, or `stop` was set.
pub fn write(source: &Source, to: &mut dyn Write, stop: &AtomicBool) -> Answer<Written> {
    source.view.check_complete()?;

    let mut out = Out { to, bytes: 0, crc: 0 };
    let header = match version(source, stop)? {
        VERSION_VALKEY => format!("{MAGIC_VALKEY}{VERSION_VALKEY:03}"),
        version => format!("{MAGIC}{version:04}"),
    };
    out.push(header.as_bytes())?;

    let seconds = (source.now / 1000).to_string();
    let mut fields = vec![(&b"redis-ver"[..], REDIS_VERSION), (b"redis-bits", "64"), (b"ctime", &seconds)];
    fields.extend(source.is_saved_by_gateway.then_some((ABOUT_GATEWAY, "1")));
    for (name, value) in fields {
        let mut about = vec![OP_ABOUT];
        push_string(&mut about, name);
        push_string(&mut about, value.as_bytes());
        out.push(&about)?;
    }
    if let Some(db) = source.stream_db {
        let mut about = vec![OP_ABOUT];
        push_string(&mut about, ABOUT_STREAM_DB);
        push_string(&mut about, db.to_string().as_bytes());
        out.push(&about)?;
    }

    let mut libraries = source.view.scan(Table::System, SYSTEM_FUNCTION, None)?;
    while libraries.advance()? && libraries.key().starts_with(SYSTEM_FUNCTION) {
        out.push(&[OP_FUNCTION])?;
        out.string(&libraries.entry()?.value)?;
    }

    let mut keys = 0;
    for (db, space) in source.spaces()?.iter().enumerate() {
        let mut cursor = source.view.scan(Table::Keys(*space), &[], None)?;
        let mut is_first = true;
        while cursor.advance()? {
            if stop.load(Ordering::Relaxed) {
                return Err(STOPPED);
            }
            let expires_at = cursor.expires_at()?;
            if expires_at != 0
                && expires_at <= source.now
                && source.stream_db.is_none()
                && !source.is_for_replica
            {
                continue;
            }

            let named = |fail| of_key(db, cursor.key(), fail);
            let stored = cursor.entry().map_err(|error| named(error.into()))?;
            let of = written_type(&stored, source.target).map_err(named)?.unwrap_or(TYPE_MODULE);
            if std::mem::take(&mut is_first) {
                out.push(&[OP_DATABASE, db as u8])?;
            }
            if expires_at != 0 {
                out.push(&[OP_EXPIRY_MS])?;
                out.push(&source.wall_ms(expires_at).to_le_bytes())?;
            }
            out.push(&[dialect::type_byte(of)])?;
            write_key(source, *space, cursor.key(), &stored, &mut out).map_err(named)?;
            if stored.kind == Kind::Stream as u8 {
                write_producers(source, (db as u8, *space), cursor.key(), &stored, &mut out)
                    .map_err(named)?;
            }
            keys += 1;
        }
    }

    out.push(&[OP_END])?;
    let crc = out.crc;
    out.push(&crc.to_le_bytes())?;
    out.to.flush().map_err(|error| not_written(&error))?;
    Ok(Written { keys, bytes: out.bytes, left_out: 0 })
}

/// Adds the key to the error for its damaged value.
fn of_key(db: usize, key: &[u8], fail: Fail) -> Fail {
    let Some(what) = fail.corruption() else { return fail };
    Fail::text(format!("ERR storage: key {} of database {db}: {what}", key.escape_ascii()))
}

/// The `TYPE_*` constant that a key is written as.
fn written_type(stored: &Stored, target: Target) -> Answer<Option<u8>> {
    if stored.kind == Kind::Hash as u8
        && let Some(of) = hash_expiry::written_type(&Head::decode(&stored.value)?, target)
    {
        return Ok(Some(of));
    }
    Ok(type_of(kind_of(stored)?))
}

/// The oldest RDB version that can hold the data. The file header needs it before any key is written, so this
/// makes an extra pass over the keys.
fn version(source: &Source, stop: &AtomicBool) -> Answer<u16> {
    let mut libraries = source.view.scan(Table::System, SYSTEM_FUNCTION, None)?;
    let has_libraries = libraries.advance()? && libraries.key().starts_with(SYSTEM_FUNCTION);
    let mut version = if has_libraries { functions::VERSION } else { VERSION };
    for (db, space) in source.spaces()?.into_iter().enumerate() {
        let mut cursor = source.view.scan(Table::Keys(space), &[], None)?;
        while cursor.advance()? {
            if stop.load(Ordering::Relaxed) {
                return Err(STOPPED);
            }
            // Only hashes and streams can need a newer RDB version, depending on their contents. Other values
            // may be large, so they are not loaded.
            if matches!(Kind::from_byte(cursor.measure()?.kind), Some(Kind::Hash | Kind::Stream)) {
                let of = written_type(&cursor.entry()?, source.target)
                    .map_err(|fail| of_key(db, cursor.key(), fail))?;
                version = version.max(of.map_or(VERSION, dialect::version_of));
            }
        }
    }
    Ok(version)
}

fn kind_of(stored: &Stored) -> Answer<Kind> {
    chunked::type_of(stored.kind, &stored.value)
        .ok_or_else(|| Fail::text(format!("ERR storage: a key of unknown type {}", stored.kind)))
}

/// Writes the aux fields that follow a stream.
fn write_producers(
    source: &Source,
    (db, space): (u8, u8),
    key: &[u8],
    stored: &Stored,
    out: &mut Out<'_>,
) -> Answer<()> {
    let prefix = &redis::collection_prefix(space, Head::decode(&stored.value)?.collection)[..];
    let mut scan = |from: &[u8], to: &[u8]| {
        source.view.scan(Table::Elements, &[prefix, from].concat(), Some(&[prefix, to].concat()))
    };
    producers::write(db, key, &mut scan, &mut |value| {
        out.push(&[OP_ABOUT])?;
        out.string(producers::AUX_NAME)?;
        out.string(value)
    })
}

/// Writes a key and its value.
fn write_key(source: &Source, space: u8, key: &[u8], stored: &Stored, out: &mut Out<'_>) -> Answer<()> {
    let kind = kind_of(stored)?;
    out.string(key)?;
    if stored.kind == Kind::String as u8 {
        return out.string(&stored.value);
    }

    if kind == Kind::Json {
        return module::write_json(&stored.value, &mut |bytes| out.push(bytes));
    }

    let head = Head::decode(&stored.value)?;
    let lower = redis::collection_prefix(space, head.collection);
    let upper = redis::collection_prefix(space, head.collection + 1);
    if kind == Kind::String {
        let mut chunks = source.view.scan(Table::Elements, &lower, Some(&upper))?;
        return in_order(&head, &mut *chunks, out, Out::length, Out::push);
    }

    if kind == Kind::Bloom {
        let mut elements = source.view.scan(Table::Elements, &lower, Some(&upper))?;
        return module::write_bloom(key, &mut *elements, &mut |bytes| out.push(bytes));
    }

    if kind == Kind::Stream {
        let state = State::of_value(&stored.value)?;
        let mut scan = |from: &[u8], to: &[u8]| {
            let prefix = &lower[..];
            source.view.scan(Table::Elements, &[prefix, from].concat(), Some(&[prefix, to].concat()))
        };
        return write_stream(&head, &state, &mut scan, &mut |bytes| out.push(bytes));
    }

    if hash_expiry::written_type(&head, source.target).is_some() {
        let scan = |table, from: &[u8]| source.view.scan(table, &[&lower[..], from].concat(), Some(&upper));
        return hash_expiry::write(&head, source.target, scan, |time| source.wall_ms(time), &mut |bytes| {
            out.push(bytes)
        });
    }

    let mut len = Vec::with_capacity(9);
    push_length(&mut len, head.count);
    out.push(&len)?;

    // A list may have stale rows outside its ends.
    let (lower, upper) = match head.ends {
        Some((first, last)) if kind == Kind::List => (
            [&lower[..], &first.to_be_bytes()[..]].concat(),
            [&lower[..], &last.to_be_bytes()[..], &[0][..]].concat(),
        ),
        _ => (lower.to_vec(), upper.to_vec()),
    };
    let mut elements = match packed_elements(kind, &stored.value)? {
        Some(elements) => elements,
        None => {
            in_redis_order(kind, &head, source.view.scan(Table::Elements, &lower, Some(&upper))?, || {
                let mut row = source.view.scan(Table::Scores, &lower, Some(&[&lower[..], &[0]].concat()))?;
                row.advance()?.then(|| row.entry()).transpose()
            })?
        }
    };

    let mut count = 0;
    while elements.advance()? {
        count += 1;
        if kind != Kind::List {
            out.string(part_of(elements.key()))?;
        }
        match kind {
            Kind::Set | Kind::String | Kind::Stream | Kind::Bloom | Kind::Json => {}
            Kind::List | Kind::Hash => out.string(&elements.entry()?.value)?,
            Kind::SortedSet => out.push(&score(&elements.entry()?.value)?.to_le_bytes())?,
        }
    }

    if count == head.count {
        return Ok(());
    }
    Err(Fail::text(format!("ERR storage: it has {count} elements and says that it has {}", head.count)))
}
