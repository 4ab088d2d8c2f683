//! Restores one moment into a directory, by the steps of [`crate::staging`]. In the subdirectory it downloads the
//! base, opens it, applies the changes, closes it, and marks it as restored.

use std::time::Duration;

use nokv_core::engine::{ReadMode, write_manifest};
use nokv_core::formats::batch::{Op, Ops};
use nokv_core::vfs::{Vfs, VfsFile, join};
use nokv_core::write_back::WriteBack;
use nokv_db::internal::mark_restored;
use nokv_db::{CfId, Db, Error, Kind, Options, Result, WriteBatch};

use crate::Progress;
use crate::catalog::Catalog;
use crate::files::{is_damage, read_ahead};
use crate::format::{Archive, Base, ChangesName, Families};
use crate::plan::{Part, Route, RouteError};
use crate::staging::{Staging, create_parents};
use crate::writer::Membership;

const BATCH_BYTES: usize = 16 << 10;

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct Restored {
    /// Who wrote that moment; empty if that is unknown.
    pub host: String,
    /// The time of the base that it began with.
    pub base_unix_ms: u64,
    /// The last write of the database.
    pub seq: u64,
    /// The operations that were applied to the base.
    pub changes: u64,
}

/// Why a restore has failed.
#[derive(Debug)]
pub enum RestoreError {
    /// The target directory holds other files, as the message says. Nothing was changed.
    Occupied(String),
    /// Reading the backup or writing the database has failed.
    Failed(Error),
}

impl From<Error> for RestoreError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

type Attempt<T> = std::result::Result<T, RouteError<Error>>;

fn of_part(part: Part) -> impl Fn(Error) -> RouteError<Error> {
    move |error| RouteError { damaged: is_damage(&error).then_some(part), error }
}

/// Ids are never reused, so the families of a later state follow from creating and dropping in order.
fn advance_families<V: Vfs>(db: &Db<V>, families: &Families) -> Result<()> {
    for (name, _) in db.cfs().iter().filter(|(_, id)| families.get(id.0 as usize).is_none_or(Option::is_none))
    {
        db.drop_cf(name)?;
    }
    for (id, name) in (0..).zip(families).filter(|(id, _)| !db.engine().families().was_made(CfId(*id))) {
        let placeholder = format!("dropped-{}-{id}", db.engine().database_id());
        db.create_cf(name.as_ref().unwrap_or(&placeholder))?;
        if name.is_none() {
            db.drop_cf(&placeholder)?;
        }
    }
    Ok(())
}

fn set_expiry<V: Vfs>(db: &Db<V>, op: &Op<'_>) -> Result<()> {
    let reuse = db.engine().reuse_values();
    let mut batch = WriteBatch::new();
    reuse.set_expiry(&mut batch, ReadMode::Latest, op.key, op.expires_at)?;
    db.apply(batch).map(drop)
}

/// Applies those of the operations after `since` that the database lacks, up to the seq `until`.
fn apply<V: Vfs>(db: &Db<V>, name: ChangesName, since: u64, ops: &[u8], until: u64) -> Result<()> {
    let mut batch = WriteBatch::new();
    let applied = db.published_seq().0;
    let invalid = |what| Error::corrupt(name.file(), 0, what);
    if since > applied && applied < until {
        return Err(invalid("it does not continue the files before it"));
    }

    for (before, op) in (since..until).zip(Ops::new(ops)) {
        let op = op.map_err(|_| invalid("an operation is invalid"))?;
        match op.kind {
            _ if before < applied => {}
            // Only its seq matters.
            Kind::Pointer if !db.engine().families().is_live(op.key.cf) => {
                batch.push(&Op { kind: Kind::Put, ..op })?
            }
            Kind::Pointer => {
                // The renewal reads the key's value from the database, and the batch may hold that value.
                if !batch.is_empty() {
                    db.apply(std::mem::take(&mut batch))?;
                }
                match set_expiry(db, &op) {
                    Err(Error::Conflict) => return Err(invalid("it renews a key that does not exist")),
                    set => set?,
                }
            }
            _ => batch.push(&op)?,
        }
        if batch.bytes() >= BATCH_BYTES {
            db.apply(std::mem::replace(&mut batch, WriteBatch::with_capacity(2 * BATCH_BYTES)))?;
        }
    }

    if batch.is_empty() { Ok(()) } else { db.apply(batch).map(drop) }
}

impl<D: Vfs> Archive<D> {
    /// Makes `dir` the database as it was at `at`. The changes are written with `options`. Returns `None`,
    /// with nothing created, if the catalog does not cover that time.
    pub fn restore<V: Vfs>(
        &self,
        catalog: &Catalog,
        at: u64,
        (fs, dir): (&V, &str),
        options: &Options,
        progress: Progress<'_>,
    ) -> std::result::Result<Option<Restored>, RestoreError> {
        if catalog.plan.route(at).is_none() {
            return Ok(None);
        }

        let target = Staging::lock(fs, dir).map_err(|error| match error {
            Error::InvalidArgument(what) => {
                RestoreError::Occupied(format!("{what}; restore into a new directory"))
            }
            error => error.into(),
        })?;
        let staging = target.path();

        let options = Options {
            work_dir: staging.clone().into(),
            read_only: false,
            // A Redis server deletes expired keys itself.
            keep_expired: true,
            value_log_gc_interval: Duration::ZERO,
            ..options.clone()
        };

        let restored = catalog.plan.clone().try_routes(at, |route| {
            let name = catalog.bases[route.base];
            let part = Part::Base(route.base);
            let (base, manifest) = self.read_whole_base(name).map_err(of_part(part))?;
            target.begin()?;

            let total = catalog.changes[route.changes.clone()]
                .iter()
                .fold(base.bytes(), |sum, (_, bytes)| sum.saturating_add(*bytes));
            let mut done = 0;
            let advance = &mut |bytes| {
                done += bytes;
                progress(done, total);
            };

            self.download(&base, part, fs, &staging, advance)?;
            write_manifest(fs, &staging, &manifest)?;

            let db = Db::open_on(fs.clone(), options.clone())?;
            let first = db.published_seq().0;
            let host = self.replay(catalog, route, &base, at, &db, advance)?.unwrap_or(base.host);
            let seq = db.published_seq().0;
            Membership::of_restore(&self.history).save(&db);
            db.close()?;
            drop(db);

            mark_restored(fs, &staging)?;
            target.publish()?;
            Ok(Restored { host, base_unix_ms: name.unix_ms, seq, changes: seq - first })
        });
        // The first error is the one to report.
        Ok(restored.inspect_err(|_| _ = target.discard())?)
    }

    fn download<V: Vfs>(
        &self,
        base: &Base,
        part: Part,
        fs: &V,
        dir: &str,
        advance: &mut dyn FnMut(u64),
    ) -> Attempt<()> {
        create_parents(fs, dir, base.files.iter().map(|file| &file.path))?;

        // Pieces are taken in order, so only one file is open at a time.
        let mut unfinished = None;
        let write_back = WriteBack::default();
        let pieces =
            base.files.iter().flat_map(|file| (0..file.pieces.len()).map(move |index| (file, index)));
        read_ahead(
            pieces,
            |(file, index)| self.read_piece(base.database, &file.pieces[index]),
            |(file, index), piece| {
                let piece = piece.map_err(of_part(part))?;
                let path = join(dir, &file.path);
                let failed = |error| Error::io("write", &path, error);
                let (opened, at) = unfinished
                    .take()
                    .map_or_else(|| fs.create(&path).map(|new| (new, 0)), Ok)
                    .map_err(failed)?;
                write_back.write_at(&opened, &piece, at).map_err(failed)?;
                if index + 1 == file.pieces.len() {
                    opened.sync().map_err(failed)?;
                } else {
                    unfinished = Some((opened, at + piece.len() as u64));
                }
                advance(piece.len() as u64);
                Ok(())
            },
        )
    }

    /// Returns the host of the moment, if a change file names it.
    fn replay<V: Vfs>(
        &self,
        catalog: &Catalog,
        route: Route,
        base: &Base,
        at: u64,
        db: &Db<V>,
        advance: &mut dyn FnMut(u64),
    ) -> Attempt<Option<String>> {
        let Some(last) = route.changes.clone().next_back() else { return Ok(None) };
        let read =
            |index: usize| self.read_changes(catalog.changes[index].0).map_err(of_part(Part::Changes(index)));
        let incomplete =
            || Error::corrupt(catalog.changes[last].0.file(), 0, "it lacks a moment that its name promises");

        // The last file is read first, because its marks say at which seq the replay ends.
        let (header, _) = read(last)?;
        let mark = header.marks.iter().rfind(|mark| mark.ms <= at).ok_or_else(incomplete)?;
        // Writes to a family that is dropped by then have no effect.
        advance_families(db, header.families.get(mark.families).ok_or_else(incomplete)?)?;

        // Each file names the id of its predecessor, because numbers alone can repeat in another branch.
        let mut writer = None;
        read_ahead(route.changes, read, |index, file| -> Attempt<()> {
            let (name, bytes) = catalog.changes[index];
            let (header, ops) = file?;
            if writer.is_none() && base.previous_file.is_some_and(|id| id != header.writers.0) {
                let error = Error::corrupt(
                    catalog.bases[route.base].file(),
                    0,
                    "it is of a branch that a revert has undone",
                );
                return Err(of_part(Part::Base(route.base))(error));
            }
            if writer.replace(header.writers.1).is_some_and(|previous| previous != header.writers.0) {
                return Err(of_part(Part::Changes(index))(Error::corrupt(
                    name.file(),
                    0,
                    "it continues a file of another server",
                )));
            }

            advance(bytes);
            Ok(apply(db, name, header.since, &ops, mark.seq)?)
        })?;
        if db.published_seq().0 != mark.seq {
            return Err(incomplete().into());
        }

        // At the time of the base itself, the file after it adds nothing.
        let is_of_file = at > catalog.bases[route.base].unix_ms;
        Ok(header.author.filter(|_| is_of_file).map(|author| author.host))
    }
}
