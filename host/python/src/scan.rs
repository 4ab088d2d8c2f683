//! Iterators. They read chunks of rows with the GIL released, and hand the rows out one by one.
//!
//! A chunk has a third as many rows as all earlier ones, so that an abandoned scan has read little in vain.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use nokv_db::{Error, IterOptions, TransactionIter};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyTuple};

use crate::arguments::{Prefix, Start, Stop, flag};
use crate::db::Db;
use crate::error::raise;
use crate::exit::call_python;
use crate::files::Files;
use crate::fork::ProcessLocal;
use crate::length::Counted;
use crate::open::Engine;

const CHUNK_ROWS_MIN: usize = 8;
const CHUNK_ROWS_MAX: usize = 4096;
/// A chunk ends with the row that reaches this size.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// The bounds and direction of a scan: start, stop, prefix, reverse.
#[derive(FromPyObject)]
pub struct Range<'py>([Bound<'py, PyAny>; 4]);

impl Range<'_> {
    /// Converts here and not during extraction, where PyO3 would name the tuple in place of the user's argument.
    pub fn options(self, columns: Columns) -> PyResult<IterOptions> {
        let [start, stop, prefix, reverse] = self.0;
        Ok(IterOptions {
            lower: start.extract::<Option<Start<'_>>>()?.map(|bytes| bytes.to_vec()),
            upper: stop.extract::<Option<Stop<'_>>>()?.map(|bytes| bytes.to_vec()),
            prefix: prefix.extract::<Option<Prefix<'_>>>()?.map(|bytes| bytes.to_vec()),
            reverse: flag("reverse", &reverse)?,
            key_only: columns == Columns::Keys,
            ..IterOptions::default()
        })
    }
}

/// What a scan yields for each row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Columns {
    /// The rows are only counted.
    None,
    Keys,
    Values,
    Items,
}

impl FromPyObject<'_, '_> for Columns {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        match &*object.extract::<String>()? {
            "keys" => Ok(Self::Keys),
            "values" => Ok(Self::Values),
            "items" => Ok(Self::Items),
            other => Err(PyValueError::new_err(format!("unknown columns: {other}"))),
        }
    }
}

/// Rows that were read but not yet returned.
#[derive(Default)]
struct Chunk {
    /// The earliest expiry of all rows so far, if the scan only counts them.
    first_expiry_ms: Option<u64>,
    /// Each row's key, followed by its value.
    bytes: Vec<u8>,
    /// The offsets of each row's key, value and end.
    rows: VecDeque<[usize; 3]>,
}

impl Chunk {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.rows.push_back([start, start + key.len(), self.bytes.len()]);
    }
}

/// One of the engine's iterators.
pub enum Source {
    Stored { iter: Box<nokv_db::Iter<Files>>, reverse: bool },
    Transaction(Box<TransactionIter>),
}

impl Source {
    /// Appends the next row to `chunk`. Returns false at the end.
    fn read_row(&mut self, chunk: &mut Chunk, columns: Columns) -> nokv_db::Result<bool> {
        match self {
            // As a cursor, because the `Iterator` allocates each key and value.
            Self::Stored { iter, reverse } => {
                match (iter.valid(), reverse) {
                    (false, _) => iter.rewind(),
                    (true, false) => iter.next_entry(),
                    (true, true) => iter.prev_entry(),
                }?;
                let Some(key) = iter.key() else { return Ok(false) };
                if columns == Columns::None {
                    if let at @ 1.. = iter.expires_at() {
                        chunk.first_expiry_ms = Some(chunk.first_expiry_ms.map_or(at, |first| first.min(at)));
                    }
                    chunk.rows.push_back([0; 3]);
                    return Ok(true);
                }
                iter.with_value(&mut |value| chunk.push(key, value))
            }
            Self::Transaction(iter) => {
                Ok(iter.next().transpose()?.map(|(key, value)| chunk.push(&key, &value)).is_some())
            }
        }
    }
}

/// The part of a scan that needs no GIL.
struct Reader {
    /// `None` after the last row or an error of the scan, which releases the files that it pins.
    source: Option<Source>,
    chunk: Chunk,
    columns: Columns,
    rows_read: usize,
    /// Raised after the rows that precede it. If it has ended the scan, every later step raises it again.
    failure: Option<Error>,
}

impl Reader {
    fn refill(&mut self) {
        // A transaction conflicts with writes to every row that was read, so `next(scan)` must read only one.
        let rows_min = if matches!(self.source, Some(Source::Transaction(_))) { 1 } else { CHUNK_ROWS_MIN };
        let rows = (self.rows_read / 3).clamp(rows_min, CHUNK_ROWS_MAX);
        let chunk = &mut self.chunk;
        chunk.bytes.clear();
        while let Some(source) = &mut self.source
            && self.failure.is_none()
            && chunk.rows.len() < rows
            && chunk.bytes.len() < CHUNK_BYTES_MAX
        {
            let read = source.read_row(chunk, self.columns);
            // A collection fails only its own row, so a caller may skip it.
            if !matches!(read, Ok(true) | Err(Error::RedisCollection(_))) {
                self.source = None;
            }
            self.failure = read.err();
        }
        self.rows_read += chunk.rows.len();
    }
}

/// The rows of a directory.
struct Local {
    /// Never locked: the mutex only makes the reader `Sync`, as PyO3 requires.
    reader: ProcessLocal<Mutex<Reader>>,
    db: Py<Db>,
}

impl Local {
    fn reader(&mut self) -> PyResult<&mut Reader> {
        Ok(self.reader.get_mut()?.get_mut().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the current chunk, which is empty only at the end.
    #[inline]
    fn chunk(&mut self, py: Python<'_>) -> PyResult<&mut Chunk> {
        self.db.get().check()?;
        let access = self.db.get().access()?;
        let reader = self.reader()?;
        if reader.chunk.rows.is_empty() && reader.source.is_some() {
            // `list(scan)` runs no bytecode, so Python itself would not notice Ctrl-C.
            py.check_signals()?;
            access.detach(py, || reader.refill());
        }
        if reader.chunk.rows.is_empty()
            && let Some(error) = reader.failure.take()
        {
            // A loop that skips errors must not take a failed scan for a complete one.
            reader.failure = reader.source.is_none().then(|| error.clone());
            return Err(raise(error));
        }
        Ok(&mut reader.chunk)
    }
}

enum Rows {
    Local(Local),
    /// A cluster's pairs of key and value.
    Pairs(Py<PyIterator>),
    /// The error that has ended those pairs.
    Failed(PyErr),
    Closed,
}

/// An iterator over a key range, as of its creation. Closing it early releases the data that it retains.
#[pyclass(module = "nokv", generic)]
pub struct Scan {
    rows: Rows,
    columns: Columns,
    /// Keeps the mapping alive. A subclass of `Db` may clean up when it is collected.
    _owner: Option<Py<PyAny>>,
}

impl Scan {
    /// Creates the engine's iterator with `open`, and reads its first rows during the same release of the GIL.
    pub fn open(
        db: &Bound<'_, Db>,
        columns: Columns,
        open: impl FnOnce(&Engine) -> nokv_db::Result<Source> + Send,
    ) -> PyResult<Self> {
        let reader = db.get().run(db.py(), |engine| {
            let source = Some(open(engine)?);
            let chunk = Chunk {
                bytes: Vec::with_capacity(1024),
                rows: VecDeque::with_capacity(CHUNK_ROWS_MIN),
                first_expiry_ms: None,
            };
            let mut reader = Reader { source, chunk, columns, rows_read: 0, failure: None };
            reader.refill();
            Ok(reader)
        })?;
        let reader = ProcessLocal::new(db.get().access()?, Mutex::new(reader));
        Ok(Self { rows: Rows::Local(Local { reader, db: db.clone().unbind() }), columns, _owner: None })
    }

    pub fn of_pairs(pairs: &Bound<'_, PyAny>, columns: Columns) -> PyResult<Self> {
        Ok(Self { rows: Rows::Pairs(pairs.try_iter()?.unbind()), columns, _owner: None })
    }

    pub fn owned_by(self, owner: &Bound<'_, PyAny>) -> Self {
        Self { _owner: Some(owner.clone().unbind()), ..self }
    }

    /// Consumes the remaining rows.
    pub fn count(&mut self, py: Python<'_>) -> PyResult<Counted> {
        let mut keys = 0;
        while let Rows::Local(local) = &mut self.rows {
            let chunk = local.chunk(py)?;
            if chunk.rows.is_empty() {
                return Ok(Counted { keys, first_expiry_ms: chunk.first_expiry_ms.unwrap_or(u64::MAX) });
            }
            keys += chunk.rows.drain(..).len();
        }
        while self.__next__(py)?.is_some() {
            keys += 1;
        }
        Ok(Counted { keys, first_expiry_ms: 0 })
    }
}

#[pymethods]
impl Scan {
    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    fn __next__<'py>(&mut self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        match &mut self.rows {
            Rows::Local(local) => {
                let chunk = local.chunk(py)?;
                let Some([start, middle, end]) = chunk.rows.pop_front() else { return Ok(None) };
                let key = || PyBytes::new(py, &chunk.bytes[start..middle]);
                let value = || PyBytes::new(py, &chunk.bytes[middle..end]);
                Ok(Some(match self.columns {
                    Columns::None | Columns::Keys => key().into_any(),
                    Columns::Values => value().into_any(),
                    Columns::Items => PyTuple::new(py, [key(), value()])?.into_any(),
                }))
            }
            Rows::Pairs(pairs) => match (call_python(py, || pairs.bind(py).clone().next()), self.columns) {
                (None, _) => Ok(None),
                (Some(Ok(pair)), Columns::None | Columns::Items) => Ok(Some(pair)),
                (Some(Ok(pair)), Columns::Keys) => pair.get_item(0).map(Some),
                (Some(Ok(pair)), Columns::Values) => pair.get_item(1).map(Some),
                (Some(Err(error)), _) => {
                    self.rows = Rows::Failed(error.clone_ref(py));
                    Err(error)
                }
            },
            Rows::Failed(error) => Err(error.clone_ref(py)),
            Rows::Closed => Ok(None),
        }
    }

    /// End the iteration.
    fn close(&mut self) {
        self.rows = Rows::Closed;
    }

    fn __enter__(this: Py<Self>) -> Py<Self> {
        this
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&mut self, _exception: &Bound<'_, PyTuple>) {
        self.close();
    }
}
