//! Gathers the facts for the [rule](super::rule) without a lock, and acts on its verdict.
//!
//! A directory's lock is held exactly while its writer lives, so trying it shows whether the address is
//! quiet, and a successor has to ask for it. An object store gives its lock to the latest caller, so only
//! watching the files shows that.

use nokv_db::origin::Origin;
use nokv_db::{Db, Result, Vfs};

use super::handover::{Handover, Side};
use super::history::History;
use super::holder::{End, Holder, Membership, host_of};
use super::rule::{Activity, LastWriter, Role, Verdict, Wait, decide};
use super::target::taken;
use super::{Destination, Policy, Timeline, UNMOUNTED, Writer, is_taken};
use crate::files::{list, missing};
use crate::format::{Archive, BaseName};

/// An idle writer stores a file each minute.
const QUIET_MS: u64 = 120_000;
/// How often the writer of a directory looks for a successor.
const SUCCESSOR_POLL_MS: u64 = 1000;
/// How often the writer of a bucket checks that the record still names it.
const RECORD_POLL_MS: u64 = 60_000;
/// A replica doubts that the writer is its master once their ids have differed for this long.
const ID_DELAY_MS: u64 = 30_000;
const OVERTAKEN: &str = "another server, or another copy of this database, wrote to it last";

/// A server's place in replication, and its operator's wishes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// It has a master.
    pub is_replica: bool,
    /// It is receiving that master's stream.
    pub is_linked: bool,
    /// Its present id, then the previous one. Empty if its data is not that of a stream.
    pub replication_ids: Vec<String>,
    /// How often it was promoted in this process.
    pub promotions: u64,
    /// How often the operator has told it to take the address.
    pub requests: u64,
}

/// The result of [`Claim::poll`].
pub enum Outcome<D: Vfs, V: Vfs> {
    /// The server has the address.
    Writer(Box<Writer<D, V>>),
    /// Poll again later.
    Wait(Wait),
}

/// It changes whenever a writer does anything.
type Fingerprint = (Option<Holder>, Option<BaseName>, usize);

/// One server's attempts to have an address.
pub struct Claim<V: Vfs> {
    db: Db<V>,
    timeline: Timeline,
    policy: Policy,
    memory_bytes: usize,
    origin: Origin,
    membership: Membership,
    /// As it was last read or written, and when.
    holder: Option<Holder>,
    read_ms: u64,
    /// The counters of the [`Standing`] that have been acted on.
    promotions: u64,
    requests: u64,
    /// The operator's last request is open.
    is_requested: bool,
    /// This process has drawn its tenure, and has not waited since.
    has_new_tenure: bool,
    has_seen_writer: bool,
    /// Another server was waiting for the directory's lock at the last look.
    has_seen_successor: bool,
    handover: Handover,
    /// The address when the watch began, and that time.
    watch: Option<(Fingerprint, u64)>,
    /// This replica's id while the writer records another, and since when.
    unrecorded_id: Option<(String, u64)>,
}

fn has_true_lock(archive: &Archive<impl Vfs>) -> bool {
    archive.fs.capabilities().directory_sync
}

impl<V: Vfs> Claim<V> {
    /// A writer's buffers take about `memory_bytes`.
    pub fn new(db: Db<V>, timeline: Timeline, policy: Policy, memory_bytes: usize, origin: Origin) -> Self {
        Self {
            origin,
            membership: Membership::load(&db),
            db,
            timeline,
            policy,
            memory_bytes,
            holder: None,
            read_ms: 0,
            promotions: 0,
            requests: 0,
            is_requested: false,
            has_new_tenure: false,
            has_seen_writer: false,
            has_seen_successor: false,
            handover: Handover::default(),
            watch: None,
            unrecorded_id: None,
        }
    }

    /// What the directory is now. The caller records each change: a copy that has got an address is an
    /// original.
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// The machine and the directory of the last writer, if they are known.
    pub fn last_writer(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| &*holder.host)
    }

    /// Whether the last writer may turn out to follow this server.
    pub fn is_last_writer_a_replica(&self) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.is_replica)
    }

    fn now_ms(&self) -> u64 {
        self.db.engine().monotonic_ns() / 1_000_000
    }

    /// Takes the address if the rule allows that now. `keys` is [`Destination::keys`].
    ///
    /// # Errors
    /// [`nokv_db::Error::InvalidArgument`] if the address holds something else; the I/O error `WouldBlock`
    /// while a directory that this server may take is still locked.
    pub fn poll<D: Vfs>(
        &mut self,
        archive: &Archive<D>,
        keys: u32,
        standing: &Standing,
    ) -> Result<Outcome<D, V>> {
        // A new request of the operator discards what was seen of other writers, and restarts the watch.
        if std::mem::replace(&mut self.requests, standing.requests) != standing.requests {
            self.is_requested = true;
            if self.origin.is_copy() {
                self.origin = Origin::Successor;
            }
            self.has_seen_writer = false;
            self.has_seen_successor = false;
            self.watch = None;
        }

        self.check_mounted(archive)?;
        let bases = archive.checked_base_names()?;
        self.holder = archive.holder()?;
        self.membership.turn_to(self.holder.as_ref());
        if self.holder.as_ref().is_none_or(|holder| !holder.awaits_lock) {
            self.handover.leave();
        }

        let role = self.role(standing);
        let last = self.last_writer_of(archive, &bases, standing)?;
        let is_heir = last == LastWriter::Itself || self.is_heir(archive, &bases, standing)?;
        let verdict = match decide(role, last, is_heir, Activity::Unknown) {
            Verdict::Wait(Wait::ForQuiet) => decide(role, last, is_heir, self.activity(archive, &bases)?),
            verdict => verdict,
        };
        if let Verdict::Wait(wait) = verdict {
            return Ok(self.wait(wait, standing));
        }

        // ORDER: before the new tenure. With it, such notes would show an old snapshot after a crash.
        if last != LastWriter::Itself && self.is_overtaken(archive, &bases)? {
            self.timeline.abandon(&self.db, OVERTAKEN);
        }

        let database = archive.last_database(&bases)?;
        let locked = Writer::follow(
            archive,
            self.db.clone(),
            self.timeline.clone(),
            self.policy,
            keys,
            self.memory_bytes,
        );
        match locked {
            // Another server has taken the address since the proof. It takes the lock back.
            Ok(_) if verdict == Verdict::Take && archive.holder()? != self.holder => Err(taken(&archive.dir)),
            Ok(mut writer) => {
                // A live writer cannot upload to a full destination either, so silence gives no right to
                // prune.
                let may_prune =
                    last == LastWriter::Itself || verdict == Verdict::Succeed || self.is_requested;
                let holder = self.as_holder(standing, last, database);
                self.begin_tenure(&mut writer, holder, standing, may_prune)?;
                self.origin = Origin::Original;
                self.is_requested = false;
                self.has_seen_writer = false;
                self.has_seen_successor = false;
                self.handover.leave();
                self.watch = None;
                Ok(Outcome::Writer(Box::new(writer)))
            }
            Err(error) if is_taken(&error) && verdict == Verdict::Succeed => {
                // ORDER: the lock comes before the record, or this server would pass for dead.
                let has_successor_lock = self.handover.join(archive, Side::Successor)?;
                let holder = Holder {
                    awaits_lock: true,
                    has_successor_lock,
                    ..self.as_holder(standing, last, database)
                };
                self.announce(archive, holder, standing)?;
                self.origin = Origin::Original;
                Err(error)
            }
            Err(error) if is_taken(&error) && last != LastWriter::Itself => {
                self.has_seen_writer = true;
                Ok(self.wait(Wait::ForOperator, standing))
            }
            // This server may have been restarted while it waited.
            Err(error) if is_taken(&error) && self.holder.as_ref().is_some_and(|own| own.awaits_lock) => {
                self.handover.join(archive, Side::Successor)?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Records `holder` as the writer. A prune stores nothing, so it need not wait for the record.
    fn begin_tenure<D: Vfs>(
        &mut self,
        writer: &mut Writer<D, V>,
        holder: Holder,
        standing: &Standing,
        may_prune: bool,
    ) -> Result<()> {
        if may_prune {
            writer
                .pruning_if_full(|writer| self.announce(&writer.target.archive, holder.clone(), standing))?;
        } else if let Err(error) = self.announce(&writer.target.archive, holder, standing) {
            if error.is_no_space() {
                self.watch = None;
                self.has_new_tenure = false;
            }
            return Err(error);
        }

        let archive = &writer.target.archive;
        if has_true_lock(archive)
            && let Err(error) = archive.create_predecessor_file()
        {
            tracing::warn!(%error, "the backup cannot prepare a handover; a lost successor will need the operator");
        }
        Ok(())
    }

    /// Call it between the steps of `writer`. Fails as they do if another server has taken the address.
    pub fn keep<D: Vfs>(&mut self, writer: &Writer<D, V>, standing: &Standing) -> Result<()> {
        let archive = &writer.target.archive;
        let is_current = self.holder.as_ref().is_some_and(|holder| {
            holder.is_replica == standing.is_replica && holder.replication_ids == standing.replication_ids
        });
        let is_old = |holder: &Holder| holder.unix_ms.abs_diff(self.db.engine().wall_ms()) >= QUIET_MS / 4;
        // A history that has ended stores no changes until the next base begins.
        let seems_quiet = !writer.is_continuous() && self.holder.as_ref().is_some_and(is_old);
        let is_due = !is_current || seems_quiet || self.promotions != standing.promotions;
        let is_due = is_due || self.is_record_overwritten(archive)?;
        if has_true_lock(archive) && (is_due || self.now_ms() >= self.read_ms + SUCCESSOR_POLL_MS) {
            self.check_for_successor(archive)?;
        }
        self.requests = standing.requests;
        if is_due {
            let holder = self.as_holder(standing, LastWriter::Itself, None);
            self.announce(archive, holder, standing)?;
        }
        Ok(())
    }

    /// Records a clean stop. The next start of this database then need not wait, whatever happens to it
    /// meanwhile.
    pub fn release<D: Vfs>(&mut self, writer: Writer<D, V>) -> Result<()> {
        let archive = &writer.target.archive;
        self.check_for_successor(archive)?;
        let history = writer.history.as_ref().filter(|_| !has_true_lock(archive));
        let end_at_stop = history.map(|history| End {
            history: history.id,
            files: history.files,
            stored_ms: history.stored_ms,
        });
        let stop = self.membership.draw_stop(&self.db);
        let holder = Holder { stop, end_at_stop, ..self.holder.take().unwrap_or_default() };
        archive.set_holder(&holder)
    }

    /// In a bucket without conditional writes, a delayed request of the last writer can replace the record.
    /// Writing it again fails unless this server still has the lock.
    fn is_record_overwritten(&mut self, archive: &Archive<impl Vfs>) -> Result<bool> {
        if has_true_lock(archive) || self.now_ms() < self.read_ms + RECORD_POLL_MS {
            return Ok(false);
        }
        self.read_ms = self.now_ms();
        Ok(archive.holder()? != self.holder)
    }

    fn check_for_successor(&mut self, archive: &Archive<impl Vfs>) -> Result<()> {
        if has_true_lock(archive)
            && archive.holder()?.is_some_and(|holder| holder.tenure != self.membership.tenure)
        {
            // ORDER: before the directory is unlocked, so that no copy takes it if the successor is lost.
            if let Err(error) = self.handover.join(archive, Side::Predecessor) {
                tracing::warn!(%error, "the backup cannot mark its handover; it stops all the same");
            }
            return Err(taken(&archive.dir));
        }
        self.read_ms = self.now_ms();
        Ok(())
    }

    fn check_mounted(&self, archive: &Archive<impl Vfs>) -> Result<()> {
        let last = Destination::last_of(self.db.engine().fs(), self.db.engine().dir());
        if last.is_some_and(|last| last.address == archive.dir)
            && has_true_lock(archive)
            && list(&archive.fs, &archive.dir)?.iter().all(|entry| entry.name != "pieces")
        {
            return Err(missing(UNMOUNTED, archive.dir.clone()));
        }
        Ok(())
    }

    fn role(&self, standing: &Standing) -> Role {
        match standing.is_replica {
            true if standing.replication_ids.is_empty() => Role::EmptyReplica,
            true => Role::Replica,
            false if standing.promotions != self.promotions && self.origin.is_copy() => Role::PromotedCopy,
            false if standing.promotions != self.promotions => Role::Promoted,
            false => Role::Master,
        }
    }

    fn shares_stream(&self, standing: &Standing) -> bool {
        self.holder
            .iter()
            .flat_map(|holder| &holder.replication_ids)
            .any(|id| standing.replication_ids.contains(id))
    }

    fn last_writer_of(
        &mut self,
        archive: &Archive<impl Vfs>,
        bases: &[BaseName],
        standing: &Standing,
    ) -> Result<LastWriter> {
        if self.was_last_writer(archive, bases)? {
            return Ok(LastWriter::Itself);
        }
        if self.holder.is_none() && bases.is_empty() && archive.count_changes_after(None)? == 0 {
            return Ok(LastWriter::Nobody);
        }

        let own = self.db.engine().database_id();
        let Some(holder) = &self.holder else {
            let is_related =
                self.is_requested || archive.last_database(bases)?.is_none_or(|last| last == own);
            return Ok(if is_related { LastWriter::Copy } else { LastWriter::Stranger });
        };

        let shares_stream = self.shares_stream(standing);
        let writer = holder.databases.first().copied();
        if shares_stream && self.membership.partner != writer {
            self.membership.partner = writer;
            self.membership.save(&self.db);
        }

        let is_related = holder.databases.iter().any(|id| *id == own || Some(*id) == self.membership.partner);
        // A master's present id is its own: each copy of it draws another.
        let follows = holder.is_replica
            && shares_stream
            && holder.replication_ids.first() == standing.replication_ids.first();
        // If the other server is a replica too, a promoted one succeeds it, but nobody stands by for it.
        let is_partner = is_related
            && (shares_stream || writer != Some(own))
            && !(holder.is_replica && standing.is_replica);

        Ok(match () {
            () if follows && !standing.is_replica => LastWriter::Follower,
            () if self.is_requested && self.role(standing) != Role::Promoted => LastWriter::Copy,
            () if is_partner => LastWriter::Partner,
            // Without a base, nothing of the other database can be restored.
            () if is_related || self.is_requested || (bases.is_empty() && !standing.is_replica) => {
                LastWriter::Copy
            }
            () => LastWriter::Stranger,
        })
    }

    fn was_last_writer(&self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<bool> {
        match &self.holder {
            // The records are those of its original.
            _ if self.origin != Origin::Original => Ok(false),
            Some(holder) if holder.tenure != self.membership.tenure => Ok(false),
            Some(holder) if holder.awaits_lock => Ok(true),
            // A delayed record of the stop may have replaced that of a later writer.
            Some(holder) if holder.stop.is_some() && holder.stop == self.membership.stop => {
                holder.end_at_stop.map_or(Ok(true), |end| Ok(!archive.has_changes_after(end, bases)?))
            }
            _ => History::noted(&self.timeline)
                .map_or(Ok(self.has_new_tenure), |own| own.is_latest(archive, bases)),
        }
    }

    /// Whether the notes are of this address, and its backup has gone on without them.
    fn is_overtaken(&self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<bool> {
        match History::noted(&self.timeline) {
            Some(own) if own.is_at(archive) => Ok(!own.is_latest(archive, bases)?),
            _ => Ok(false),
        }
    }

    /// Whether this server, which cannot prove that it wrote last, may take the address once it is quiet.
    fn is_heir(
        &mut self,
        archive: &Archive<impl Vfs>,
        bases: &[BaseName],
        standing: &Standing,
    ) -> Result<bool> {
        if self.is_requested || self.origin != Origin::Original {
            return Ok(!self.origin.is_copy());
        }
        let Some(holder) = &self.holder else { return Ok(true) };

        if holder.tenure == self.membership.tenure {
            // A power failure or a repair has taken its proof. But if the backup has gone on without it, this
            // is an older snapshot of the writer's disk.
            let is_stale = holder.stop.is_some() || self.is_overtaken(archive, bases)?;
            if is_stale {
                // ORDER: before the wait removes the notes that show it.
                self.membership.tenure = 0;
                self.membership.save(&self.db);
            }
            return Ok(!is_stale);
        }

        let own = self.db.engine().database_id();
        // Its successor never got the directory.
        let has_made_way =
            holder.awaits_lock && self.membership.tenure != 0 && holder.databases.contains(&own);
        // It follows the writer's stream, or has continued it after a restart as a master.
        let has_stream = holder.databases.first() != Some(&own)
            && holder.replication_ids.first().is_some_and(|id| standing.replication_ids.contains(id));
        let is_heir = has_made_way || has_stream || bases.is_empty();

        // Another server has had the address since, so no later successor takes it from this one.
        if !is_heir && !holder.awaits_lock && !self.has_new_tenure && self.membership.tenure != 0 {
            self.membership.tenure = 0;
            self.membership.save(&self.db);
        }
        Ok(is_heir)
    }

    fn activity(&mut self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<Activity> {
        let successor = self.holder.as_ref().filter(|holder| holder.awaits_lock && !self.is_requested);
        let has_successor_lock = successor.map(|holder| holder.has_successor_lock);
        // A successor that no longer waits has become the writer.
        self.has_seen_writer |= self.has_seen_successor && successor.is_none();
        self.has_seen_successor = successor.is_some();
        if self.has_seen_writer {
            return Ok(Activity::Live);
        }

        match has_successor_lock {
            // A writer that could not create the file gives no sign of life, and may still run.
            Some(_) if !archive.has_predecessor_file()? => Ok(Activity::Live),
            // If the successor is lost, the writer that has made way for it comes first.
            Some(_) if self.handover.has_other(archive, Side::Predecessor)? => Ok(Activity::Live),
            Some(true) if self.handover.has_other(archive, Side::Successor)? => Ok(Activity::Live),
            Some(true) => Ok(Activity::Quiet),
            // If it lives, it tries the directory's lock at least twice a minute.
            Some(false) => self.watch_files(archive, bases),
            None if has_true_lock(archive) => Ok(Activity::Quiet),
            None => self.watch_files(archive, bases),
        }
    }

    fn watch_files(&mut self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<Activity> {
        let now_ms = self.now_ms();
        let base = bases.last().copied();
        let fingerprint = (self.holder.clone(), base, archive.count_changes_after(base)?);
        // If this server could not reach the address, the writer may not have either.
        let is_continuous = now_ms - std::mem::replace(&mut self.read_ms, now_ms) < QUIET_MS / 3;
        match &self.watch {
            Some((first, _)) if *first != fingerprint => {
                self.has_seen_writer = true;
                return Ok(Activity::Live);
            }
            Some((_, since_ms)) if is_continuous && now_ms - since_ms >= QUIET_MS => {
                return Ok(Activity::Quiet);
            }
            Some(_) if is_continuous => {}
            _ => self.watch = Some((fingerprint, now_ms)),
        }
        Ok(Activity::Unknown)
    }

    fn wait<D: Vfs>(&mut self, wait: Wait, standing: &Standing) -> Outcome<D, V> {
        self.timeline.abandon(&self.db, OVERTAKEN);
        self.has_new_tenure = false;
        // Only a master that has made way may get the directory back.
        if standing.is_replica || self.handover.is(Side::Successor) {
            self.handover.leave();
        }
        // The operator's word does not outlast a refusal, or it would apply at the writer's next restart.
        self.is_requested &= wait == Wait::ForQuiet;
        if self.origin == Origin::Successor && wait != Wait::ForQuiet {
            self.origin = Origin::Copy;
        }
        let now_ms = self.now_ms();
        let holder_id = self.holder.as_ref().and_then(|holder| holder.replication_ids.first());
        let unrecorded =
            standing.replication_ids.first().filter(|id| standing.is_linked && holder_id != Some(id));
        if self.unrecorded_id.as_ref().map(|(id, _)| id) != unrecorded {
            self.unrecorded_id = unrecorded.map(|id| (id.clone(), now_ms));
        }
        // The master records a new id a moment after its replica has it.
        Outcome::Wait(match (wait, self.unrecorded_id.as_ref().map(|(_, since_ms)| now_ms - since_ms)) {
            (Wait::ForAnotherAddress, Some(..ID_DELAY_MS)) => Wait::ForPromotion,
            (Wait::ForPromotion, Some(ID_DELAY_MS..)) => Wait::ForOperator,
            _ => wait,
        })
    }

    /// The record that names this server. `database` is that of the last base.
    fn as_holder(&mut self, standing: &Standing, last: LastWriter, database: Option<u64>) -> Holder {
        if last != LastWriter::Itself || self.holder.is_none() {
            self.has_new_tenure = true;
            self.membership.draw_tenure(self.origin);
            self.membership.save(&self.db);
        }

        let databases =
            Holder::databases_after(self.holder.as_ref(), self.db.engine().database_id(), database);
        Holder {
            awaits_lock: false,
            has_successor_lock: false,
            unix_ms: self.db.engine().wall_ms(),
            host: host_of(&self.db),
            tenure: self.membership.tenure,
            stop: None,
            end_at_stop: None,
            databases,
            is_replica: standing.is_replica,
            is_checkpoint: false,
            replication_ids: standing.replication_ids.clone(),
        }
    }

    fn announce(&mut self, archive: &Archive<impl Vfs>, holder: Holder, standing: &Standing) -> Result<()> {
        archive.set_holder(&holder)?;
        self.holder = Some(holder);
        self.promotions = standing.promotions;
        Ok(())
    }
}
