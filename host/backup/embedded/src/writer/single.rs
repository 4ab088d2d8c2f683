//! `nokv backup` and `nokv checkpoint`: one base of a database that no server has open.
//!
//! A backup keeps the record of its history's writer as a server does, so that a copy of the database begins a
//! separate history, and adds nothing to that of the original.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. the database records its tenure | the address is unchanged, and whoever could take it still can |
//! | b. the history records that tenure, without a stop | the history belongs to this database |
//! | c. upload the base | as after b, with or without the base |
//! | d. the database, and then the history, records a stop | earlier snapshots of the database begin separate histories |

use nokv_db::origin::Origin;
use nokv_db::{Db, Error, Result, Vfs};

use super::chain::{Chain, random};
use super::holder::{HOLDER_FILE, Holder, Membership, host_of};
use super::home::home_among;
use super::target::{Target, taken};
use super::upload::Upload;
use super::{Destination, Policy, Standing, Timeline, Writer, pin};
use crate::Progress;
use crate::files::list;
use crate::format::{Archive, BaseName};
use crate::histories::{Cause, Lineage, Rivalry, Survey, draw_name};
use crate::plan::Pruned;

/// The result of [`take_single_base`] or [`take_checkpoint`].
pub struct SingleBase {
    /// The time of the base.
    pub unix_ms: u64,
    /// What was stored, before encryption.
    pub written_bytes: u64,
    /// The result of the prune that followed.
    pub pruned: Result<Pruned>,
    /// Set if a restore without a flag would not take its history.
    pub rivalry: Option<Rivalry>,
}

/// Takes one base, reads back all pieces that it shares, and prunes. Afterwards the directory is an
/// [`Origin::Original`].
///
/// # Errors
/// [`Error::InvalidArgument`] if the address holds something else, or if the data is partial; the I/O error
/// `WouldBlock` if the database's history has a writer.
pub fn take_single_base<D: Vfs, V: Vfs>(
    address: &Archive<D>,
    db: &Db<V>,
    origin: Origin,
    policy: Policy,
    progress: Progress<'_>,
) -> Result<SingleBase> {
    db.require_finished()?;
    let mut membership = Membership::load(db);
    // On an object store, taking the lock stops the present writer. So check before it, and again under it.
    let Admission { archive, last, lineage, holder } = admit(address, db, origin, &mut membership)?;
    let target = Target::open(&archive, db.clone(), Destination { address: archive.dir.clone(), keys: 0 })?;
    if target.archive.holder()? != last {
        return Err(taken(&archive.dir));
    }
    let mut writer = Writer::on(target, Timeline::default(), policy)?;
    if let Some(lineage) = &lineage {
        writer.target.archive.set_lineage(lineage)?;
    }

    // A tenure that the database cannot record would lock it out of its own history.
    let has_tenure = membership.save(db);
    let unix_ms = writer.pruning_if_full(|writer| {
        if has_tenure {
            writer.target.archive.set_holder(&holder)?;
        }
        writer.upload_base(progress)
    })?;
    writer.prune_now()?;

    // ORDER: a successor keeps its right until the address knows of it, and a copy stays one without a tenure.
    let rivalry = address.survey()?.review(&writer.target.archive, unix_ms, origin == Origin::Successor)?;
    if has_tenure {
        if origin != Origin::Original {
            Origin::Original.record(db.engine().fs(), db.engine().dir(), "")?;
        }
        writer.target.archive.set_holder(&Holder { stop: membership.draw_stop(db), ..holder })?;
    }
    Ok(SingleBase { unix_ms, written_bytes: writer.written_bytes(), pruned: writer.pruned, rivalry })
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
    Ok(SingleBase { unix_ms, written_bytes: writer.written_bytes(), pruned: writer.pruned, rivalry: None })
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

/// Where a single backup goes.
struct Admission<D> {
    archive: Archive<D>,
    /// The record that the archive has, and the one that names this database as its writer.
    last: Option<Holder>,
    holder: Holder,
    /// That of a history that begins now.
    lineage: Option<Lineage>,
}

fn admit<D: Vfs, V: Vfs>(
    address: &Archive<D>,
    db: &Db<V>,
    origin: Origin,
    membership: &mut Membership,
) -> Result<Admission<D>> {
    let database = db.engine().database_id();
    address.checked_base_names()?;
    let histories = address.histories()?;
    let home = home_among(&histories, db, membership, &Standing::default(), false)?;
    home.archive.check_owner(database)?;
    let last = home.holder.clone();
    membership.turn_to(last.as_ref());

    let archive = &home.archive;
    let is_overtaken = match Chain::noted(&Timeline::noted(db)?) {
        Some(own) if own.is_at(archive) => !own.is_latest(archive, &archive.base_names()?)?,
        _ => false,
    };
    // No server writes a history without changes, so the operator's word is enough to continue it. That lets
    // each night's checkpoint add a base.
    let takes_over = origin == Origin::Successor && archive.shards()?.is_empty();
    let is_own = home.closed_for().is_none()
        && last.as_ref().is_some_and(|last| match (origin, last.stop) {
            (_, Some(_)) if takes_over => true,
            _ if last.tenure != membership.tenure => false,
            (Origin::Original | Origin::Successor, Some(stop)) => Some(stop) == membership.stop,
            (origin, _) => origin == Origin::Original && (last.is_single || !is_overtaken),
        });
    let is_free = match origin {
        Origin::Original => last.is_none() || !home.archive.has_base()?,
        Origin::Copy | Origin::Successor => last.is_none() && !home.archive.has_base()?,
    };

    let databases = Holder::databases_after(last.as_ref(), database, None);
    // Its replicas recognize their master by the ids of its last run.
    let kept = last.clone().filter(|_| is_own && origin == Origin::Original).unwrap_or_else(|| {
        membership.forget(last.as_ref());
        membership.draw_tenure(origin);
        Holder { tenure: membership.tenure, ..Holder::default() }
    });
    let unix_ms = db.engine().wall_ms();
    let holder = Holder {
        host: host_of(db),
        unix_ms,
        awaits_lock: false,
        is_single: true,
        stop: None,
        end_at_stop: None,
        databases,
        ..kept
    };
    if is_own || is_free {
        return Ok(Admission { archive: home.archive.clone(), last, holder, lineage: None });
    }

    let cause = if origin == Origin::Original { Cause::Overtaken } else { Cause::Copy };
    let lineage = Survey::of(histories.clone())?.fork(home.name(), cause, unix_ms);
    Ok(Admission { archive: address.of_history(&draw_name()), last: None, holder, lineage: Some(lineage) })
}

impl<D: Vfs, V: Vfs> Writer<D, V> {
    /// Uploads a base that begins a chain of its own, and returns its time.
    pub(crate) fn upload_base(&mut self, progress: Progress<'_>) -> Result<u64> {
        let chain = self.next_chain();
        let db = self.target.db.clone();
        let pinned = pin(&db)?;
        let unix_ms = db.engine().wall_ms();
        let name = BaseName { chain, first_changes: 0, unix_ms };
        let mut upload = Upload::new(name, &db, pinned, self.target.archive.piece_names()?, None);
        while upload.step(&mut self.target)? {
            progress(upload.done_bytes(), upload.base.bytes());
        }
        upload.finish(&mut self.target)?;
        Ok(unix_ms)
    }
}
