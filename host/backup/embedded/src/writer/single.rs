//! `nokv backup` and `nokv checkpoint`: one base of a database that no server has open.
//!
//! A backup keeps the record of the address's writer as a server does, so that a copy of the database cannot add
//! its data to the backups of the original.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. the database records its tenure | the address is unchanged, and whoever could take it still can |
//! | b. the address records that tenure, without a stop | the address belongs to this database |
//! | c. upload the base | as after b, with or without the base |
//! | d. the database, and then the address, records a stop | earlier snapshots of the database are refused |

use nokv_db::origin::Origin;
use nokv_db::{Db, Error, Result, Vfs};

use super::history::random;
use super::holder::{HOLDER_FILE, Holder, Membership, host_of};
use super::target::Target;
use super::upload::Upload;
use super::{Destination, Policy, Timeline, Writer, pin};
use crate::Progress;
use crate::files::list;
use crate::format::{Archive, BaseName};
use crate::plan::Pruned;

/// The result of [`take_single_base`] or [`take_checkpoint`].
pub struct SingleBase {
    /// The time of the base.
    pub unix_ms: u64,
    /// What was stored, before encryption.
    pub written_bytes: u64,
    /// The result of the prune that followed.
    pub pruned: Result<Pruned>,
}

/// Takes one base, reads back all pieces that it shares, and prunes. Afterwards the directory is an
/// [`Origin::Original`].
///
/// # Errors
/// [`Error::InvalidArgument`] if the address holds something else or belongs to another copy of the database,
/// or if the data is partial; the I/O error `WouldBlock` if the address has a writer.
pub fn take_single_base<D: Vfs, V: Vfs>(
    archive: &Archive<D>,
    db: &Db<V>,
    origin: Origin,
    policy: Policy,
    progress: Progress<'_>,
) -> Result<SingleBase> {
    db.require_finished()?;
    let mut membership = Membership::load(db);
    // On an object store, taking the lock stops the present writer. So check before it, and again under it.
    admit(archive, db, origin, &mut membership.clone())?;
    let target = Target::open(archive, db.clone(), Destination { address: archive.dir.clone(), keys: 0 })?;
    let holder = admit(&target.archive, db, origin, &mut membership)?;
    let mut writer = Writer::on(target, Timeline::default(), policy)?;

    // A tenure that the database cannot record would lock it out of its own address.
    let has_tenure = membership.save(db);
    let become_original = || Origin::Original.record(db.engine().fs(), db.engine().dir(), "");
    // ORDER: a copy may take only an address without a record, and a successor must not lose its right before
    // it has the address.
    if origin == Origin::Copy {
        become_original()?;
    }
    let unix_ms = writer.pruning_if_full(|writer| {
        if has_tenure {
            writer.target.archive.set_holder(&holder)?;
        }
        if origin == Origin::Successor {
            become_original()?;
        }
        writer.upload_base(progress)
    })?;
    writer.prune_now()?;
    if has_tenure {
        writer.target.archive.set_holder(&Holder { stop: membership.draw_stop(db), ..holder })?;
    }
    Ok(SingleBase { unix_ms, written_bytes: writer.written_bytes(), pruned: writer.pruned })
}

/// Takes one base at an unused address, or finishes an interrupted one there. The address then belongs to
/// nobody, so no backup adds to it or prunes it. The database keeps its origin and its own backup address.
///
/// # Errors
/// [`Error::InvalidArgument`] if the address is in use, or if the data is partial.
pub fn take_checkpoint<D: Vfs, V: Vfs>(
    archive: &Archive<D>,
    db: &Db<V>,
    progress: Progress<'_>,
) -> Result<SingleBase> {
    db.require_finished()?;
    // On an object store, taking the lock stops the present writer. So check before it, and again under it.
    require_unused(archive)?;
    let target = Target::open(archive, db.clone(), Destination { address: archive.dir.clone(), keys: 0 })?;
    require_unused(&target.archive)?;

    let policy = Policy { base_interval_ms: u64::MAX, retention_ms: Some(0) };
    let mut writer = Writer::on(target, Timeline::default(), policy)?;
    let holder = Holder {
        host: host_of(db),
        tenure: random(),
        unix_ms: db.engine().wall_ms(),
        is_checkpoint: true,
        ..Holder::default()
    };
    // ORDER: before the base. After a crash, a server would take a base without a record for its own backup.
    writer.target.archive.set_holder(&holder)?;
    let unix_ms = writer.upload_base(progress)?;
    // An interrupted attempt may have left pieces that this base does not need.
    writer.prune_now()?;
    Ok(SingleBase { unix_ms, written_bytes: writer.written_bytes(), pruned: writer.pruned })
}

/// Fails if the address holds anything but an unfinished checkpoint.
fn require_unused(archive: &Archive<impl Vfs>) -> Result<()> {
    let mut names = Vec::from_iter(list(&archive.fs, &archive.dir)?.into_iter().map(|entry| entry.name));
    let holder = archive.holder()?;
    let is_checkpoint = holder.as_ref().is_some_and(|holder| holder.is_checkpoint);
    names.retain(|name| match name.strip_suffix(".tmp") {
        Some(unfinished) => unfinished != HOLDER_FILE && BaseName::parse(unfinished).is_none(),
        None if name == HOLDER_FILE => !is_checkpoint,
        None => !["LOCK", "pieces", "changes"].contains(&name.as_str()),
    });
    let what = if names.is_empty() {
        // This also refuses pieces that are encrypted.
        return archive.checked_base_names().map(drop);
    } else if holder.is_some() && !is_checkpoint {
        "there are backups"
    } else if names.iter().any(|name| BaseName::parse(name).is_some() || name == "checkpoint.manifest") {
        "there is a checkpoint already"
    } else {
        "there are other files"
    };
    Err(Error::InvalidArgument(format!("{what} at this address; each checkpoint needs a new prefix")))
}

/// Fails unless the database may write to the address. Returns the record that names it as the writer.
fn admit<V: Vfs>(
    archive: &Archive<impl Vfs>,
    db: &Db<V>,
    origin: Origin,
    membership: &mut Membership,
) -> Result<Holder> {
    let database = db.engine().database_id();
    archive.check_owner(database)?;
    let last = archive.holder()?;
    membership.turn_to(last.as_ref());
    let is_own = origin == Origin::Original
        && last.as_ref().is_some_and(|last| {
            last.tenure == membership.tenure && last.stop.is_none_or(|stop| Some(stop) == membership.stop)
        });
    let is_free = match origin {
        Origin::Successor => true,
        Origin::Original => last.is_none() || !archive.has_base()?,
        Origin::Copy => last.is_none() && !archive.has_base()?,
    };
    if !is_own && !is_free {
        let host = last.map_or_else(String::new, |last| format!(", {}", last.host.escape_debug()));
        return Err(Error::InvalidArgument(format!(
            "this address belongs to another copy of the database{host}; choose another one, or run nokv \
             take-over --workdir {} if this directory replaces that copy",
            db.engine().dir()
        )));
    }

    let databases = Holder::databases_after(last.as_ref(), database, None);
    // Its replicas recognize their master by the ids of its last run.
    let kept = last.filter(|_| is_own).unwrap_or_else(|| {
        membership.draw_tenure(origin);
        Holder { tenure: membership.tenure, ..Holder::default() }
    });
    Ok(Holder {
        host: host_of(db),
        unix_ms: db.engine().wall_ms(),
        awaits_lock: false,
        stop: None,
        end_at_stop: None,
        databases,
        ..kept
    })
}

impl<D: Vfs, V: Vfs> Writer<D, V> {
    /// Uploads a base that begins a history of its own, and returns its time.
    pub(crate) fn upload_base(&mut self, progress: Progress<'_>) -> Result<u64> {
        let history = self.next_history();
        let db = self.target.db.clone();
        let pinned = pin(&db)?;
        let unix_ms = db.engine().wall_ms();
        let name = BaseName { history, first_changes: 0, unix_ms };
        let mut upload = Upload::new(name, &db, pinned, self.target.archive.piece_names()?, None);
        while upload.step(&mut self.target)? {
            progress(upload.done_bytes(), upload.base.bytes());
        }
        upload.finish(&mut self.target)?;
        Ok(unix_ms)
    }
}
