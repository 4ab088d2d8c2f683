//! Finds a server's history at an address, and acts on the verdict of the [rule](super::rule).

use nokv_core::vfs::join;
use nokv_db::origin::Origin;
use nokv_db::{Db, Result, Seq, Vfs};

use super::handover::{Handover, Side};
use super::holder::{End, HOLDER_FILE, Holder, Membership, host_of};
use super::home::home_among;
use super::rule::{Activity, LastWriter, Role, Verdict, Wait, decide};
use super::target::taken;
use super::{Destination, Policy, QUIET_MS, Timeline, UNMOUNTED, Writer, is_taken};
use crate::files::{list, missing, require_locked};
use crate::format::{Archive, BaseName};
use crate::histories::{FIRST_HISTORY, HISTORIES_DIR, Rivalry};

mod facts;
mod fork;

/// How often the writer of a directory looks for a successor.
const SUCCESSOR_POLL_MS: u64 = 1000;
/// How often the writer of a bucket checks that the record still names it.
const RECORD_POLL_MS: u64 = 60_000;
/// How long a server waits for the lock of a directory that it may take.
const LOCK_WAIT_MS: u64 = 15_000;
const OVERTAKEN: &str = "another server, or another copy of this database, wrote to it last";

/// A server's place in replication, and its operator's wishes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    /// It does not serve yet, and has no ids.
    pub is_starting: bool,
    /// It has a master.
    pub is_replica: bool,
    /// It is receiving that master's stream.
    pub is_linked: bool,
    /// Its present id, then the previous one. Empty if its data is not that of a stream.
    pub replication_ids: Vec<String>,
    /// How often it was promoted in this process.
    pub promotions: u64,
    /// How often the operator has told it to take over.
    pub requests: u64,
}

/// The result of [`Claim::poll`].
pub enum Outcome<D: Vfs, V: Vfs> {
    /// The server has a history.
    Writer(Box<Writer<D, V>>),
    /// Poll again later.
    Wait(Wait),
}

/// It changes whenever a writer does anything.
type Fingerprint = (Option<Holder>, Option<BaseName>, usize);

/// One server's attempts to have a history at an address.
pub struct Claim<V: Vfs> {
    db: Db<V>,
    timeline: Timeline,
    policy: Policy,
    memory_bytes: usize,
    origin: Origin,
    membership: Membership,
    /// The name of the history that it writes, or belongs to.
    home: String,
    /// The record of that history as it was last read or written, and when.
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
    /// Since when it has waited for a lock.
    locked_out_ms: Option<u64>,
    /// Its standing while it waits for roles to settle, and since when.
    unsettled: Option<(Standing, u64)>,
    /// The last write before its start, or while it had a history.
    kept_seq: Seq,
    /// The name of the history that it is trying to begin.
    new_name: Option<String>,
    /// The history whose handover it has given up for that one.
    given_up: Option<String>,
    /// When it next compares its history with the others, and the last result.
    review_ms: u64,
    rivalry: Option<Rivalry>,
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
            kept_seq: db.published_seq(),
            db,
            timeline,
            policy,
            memory_bytes,
            home: FIRST_HISTORY.to_owned(),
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
            locked_out_ms: None,
            unsettled: None,
            new_name: None,
            given_up: None,
            review_ms: 0,
            rivalry: None,
        }
    }

    /// What the directory is now. The caller records each change: a copy that has got a history is an
    /// original.
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// The machine and the directory of the last writer, if they are known.
    pub fn last_writer(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| &*holder.host)
    }

    /// Set while a restore without a flag would not take the history of this writer.
    pub const fn rivalry(&self) -> Option<&Rivalry> {
        self.rivalry.as_ref()
    }

    /// Whether the operator has said that this server replaces the others, and the address does not know yet.
    fn has_word(&self) -> bool {
        self.is_requested || self.origin == Origin::Successor
    }

    fn now_ms(&self) -> u64 {
        self.db.engine().monotonic_ns() / 1_000_000
    }

    /// Continues or begins a history at `address`, if the rule allows that now. `keys` is [`Destination::keys`].
    ///
    /// # Errors
    /// [`nokv_db::Error::InvalidArgument`] if the address holds something else; the I/O error `WouldBlock`
    /// while a directory that this server may take is still locked.
    pub fn poll<D: Vfs>(
        &mut self,
        address: &Archive<D>,
        keys: u32,
        standing: &Standing,
    ) -> Result<Outcome<D, V>> {
        self.note_request(standing);
        // Both waits begin again unless this poll ends in the same one.
        let unsettled = self.unsettled.take();
        let locked_out_ms = self.locked_out_ms.take();

        self.check_mounted(address)?;
        let first_bases = address.checked_base_names()?;
        let mut histories = address.histories()?;
        // A failed attempt may have left the history that this server is beginning.
        if histories.len() > 1 {
            histories.retain(|history| Some(history.name()) != self.new_name.as_deref());
        }

        let role = self.role(standing);
        let is_promoted = matches!(role, Role::Promoted | Role::PromotedCopy);
        let home = home_among(&histories, &self.db, &self.membership, standing, is_promoted)?;
        let archive = &home.archive;
        let bases = if home.name() == FIRST_HISTORY { first_bases } else { archive.checked_base_names()? };
        if home.holder.as_ref().is_some_and(|holder| self.is_other_master(holder, standing)) {
            self.make_way(home, &histories)?;
        }
        self.turn_to(home.name(), home.holder.clone());

        let is_closed = home.closed_for().is_some();
        let last = if is_closed { LastWriter::Copy } else { self.last_writer_of(archive, &bases, standing)? };
        let is_heir =
            last == LastWriter::Itself || (!is_closed && self.is_heir(archive, &bases, standing)?);
        let verdict = match decide(role, last, is_heir, Activity::Unknown) {
            Verdict::Wait(Wait::ForQuiet) => decide(role, last, is_heir, self.activity(archive, &bases)?),
            verdict => verdict,
        };

        match verdict {
            Verdict::Wait(wait) => return Ok(self.wait(wait, standing)),
            Verdict::Fork => {}
            Verdict::Take | Verdict::Succeed => {
                match self.take(archive, &bases, verdict, last, keys, standing) {
                    Ok(writer) => return Ok(self.begin_writing(writer)),
                    Err(error) if !is_taken(&error) || !has_true_lock(archive) => return Err(error),
                    // The lock shows that the history has a live writer.
                    Err(_) if verdict == Verdict::Take && last != LastWriter::Itself => {
                        self.has_seen_writer = true
                    }
                    Err(error) => {
                        let since_ms = *self.locked_out_ms.insert(locked_out_ms.unwrap_or(self.now_ms()));
                        if self.now_ms() - since_ms < LOCK_WAIT_MS {
                            return Err(error);
                        }
                        if self.holder.as_ref().is_some_and(|own| own.awaits_lock) {
                            self.give_up_handover(home, standing)?;
                        }
                    }
                }
            }
        }

        let cause = self.cause_of_fork(last, standing);
        match self.reason_to_defer(last, standing, unsettled)? {
            Some(wait) => Ok(self.wait(wait, standing)),
            None => self.fork(address, &histories, cause, keys, standing),
        }
    }

    fn note_request(&mut self, standing: &Standing) {
        if std::mem::replace(&mut self.requests, standing.requests) != standing.requests {
            self.is_requested = true;
            // In the directory's record, the request outlasts a restart.
            if self.origin.is_copy() && !standing.is_replica {
                self.origin = Origin::Successor;
            }
        }
    }

    /// Makes `name` its home, whose record is `holder`.
    fn turn_to(&mut self, name: &str, holder: Option<Holder>) {
        if self.home != name {
            name.clone_into(&mut self.home);
            self.end_watch();
        }
        self.membership.turn_to(holder.as_ref());
        if holder.as_ref().is_none_or(|holder| !holder.awaits_lock) {
            self.handover.leave();
        }
        self.holder = holder;
    }

    fn end_watch(&mut self) {
        self.has_seen_writer = false;
        self.has_seen_successor = false;
        self.watch = None;
    }

    fn lock<D: Vfs>(&self, archive: &Archive<D>, keys: u32) -> Result<Writer<D, V>> {
        Writer::follow(archive, self.db.clone(), self.timeline.clone(), self.policy, keys, self.memory_bytes)
    }

    /// Locks its home, and records this server as the writer. A successor asks for a lock that is held.
    fn take<D: Vfs>(
        &mut self,
        archive: &Archive<D>,
        bases: &[BaseName],
        verdict: Verdict,
        last: LastWriter,
        keys: u32,
        standing: &Standing,
    ) -> Result<Writer<D, V>> {
        // ORDER: before the new tenure. With it, such notes would show an old snapshot after a crash.
        if last != LastWriter::Itself && self.is_overtaken(archive, bases)? {
            self.timeline.abandon(&self.db, OVERTAKEN);
        }

        let database = archive.last_database(bases)?;
        match self.lock(archive, keys) {
            // Another server has taken the history since the proof. It takes the lock back.
            Ok(_) if verdict == Verdict::Take && archive.holder()? != self.holder => Err(taken(&archive.dir)),
            Ok(mut writer) => {
                // A live writer cannot upload to a full destination either, so silence gives no right to
                // prune.
                let may_prune = last == LastWriter::Itself || verdict == Verdict::Succeed;
                let holder = self.as_holder(standing, last, database);
                self.begin_tenure(&mut writer, holder, standing, may_prune)?;
                self.is_requested = self.has_word();
                Ok(writer)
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
                self.is_requested = self.has_word();
                self.origin = Origin::Original;
                Err(error)
            }
            // This server may have been restarted while it waited.
            Err(error)
                if is_taken(&error)
                    && last == LastWriter::Itself
                    && self.holder.as_ref().is_some_and(|own| own.awaits_lock) =>
            {
                self.handover.join(archive, Side::Successor)?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// The history of `writer` names this server now.
    fn begin_writing<D: Vfs>(&mut self, writer: Writer<D, V>) -> Outcome<D, V> {
        let archive = &writer.target.archive;
        if has_true_lock(archive)
            && let Err(error) = archive.create_predecessor_file()
        {
            tracing::warn!(%error, "the backup cannot prepare a handover; after a lost successor, a separate history begins");
        }

        self.origin = Origin::Original;
        self.new_name = None;
        self.given_up = None;
        self.review_ms = 0;
        self.handover.leave();
        self.end_watch();
        Outcome::Writer(Box::new(writer))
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
        Ok(())
    }

    /// Call it between the steps of `writer`. Fails as they do if another server has taken its history, or
    /// if that has vanished.
    pub fn keep<D: Vfs>(
        &mut self,
        address: &Archive<D>,
        writer: &Writer<D, V>,
        standing: &Standing,
    ) -> Result<()> {
        self.note_request(standing);
        let archive = &writer.target.archive;
        let is_current = self.holder.as_ref().is_some_and(|holder| {
            holder.is_replica == standing.is_replica && holder.replication_ids == standing.replication_ids
        });
        let is_old = |holder: &Holder| holder.unix_ms.abs_diff(self.db.engine().wall_ms()) >= QUIET_MS / 4;
        // A chain that has ended stores no changes until the next base begins.
        let seems_quiet = !writer.is_continuous() && self.holder.as_ref().is_some_and(is_old);
        let is_due = !is_current || seems_quiet || self.promotions != standing.promotions;
        let is_due = is_due || self.is_record_overwritten(archive)?;
        if has_true_lock(archive) && (is_due || self.now_ms() >= self.read_ms + SUCCESSOR_POLL_MS) {
            require_locked(&address.fs, &archive.dir)?;
            self.check_for_successor(archive)?;
        }
        self.kept_seq = self.db.published_seq();
        if is_due {
            let holder = self.as_holder(standing, LastWriter::Itself, None);
            self.announce(archive, holder, standing)?;
        }
        // With a new role or id, its master may be the writer of another history.
        if !is_current {
            self.review_ms = 0;
        }
        self.review(address, writer, standing)
    }

    /// Records a clean stop. The next start of this database then need not wait, whatever happens to it
    /// meanwhile.
    pub fn release<D: Vfs>(&mut self, writer: Writer<D, V>) -> Result<()> {
        let archive = &writer.target.archive;
        self.check_for_successor(archive)?;
        let chain = writer.chain.as_ref().filter(|_| !has_true_lock(archive));
        let end_at_stop =
            chain.map(|chain| End { chain: chain.id, files: chain.files, stored_ms: chain.stored_ms });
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
        if !has_true_lock(archive) {
            return Ok(());
        }
        let holder = archive.holder()?.ok_or_else(|| missing("find", join(&archive.dir, HOLDER_FILE)))?;
        if holder.tenure != self.membership.tenure {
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
        if last.is_some_and(|last| last.is_at(&archive.dir))
            && has_true_lock(archive)
            && list(&archive.fs, &archive.dir)?
                .iter()
                .all(|entry| !["pieces", HISTORIES_DIR].contains(&&*entry.name))
        {
            return Err(missing(UNMOUNTED, archive.dir.clone()));
        }
        Ok(())
    }

    fn wait<D: Vfs>(&mut self, wait: Wait, standing: &Standing) -> Outcome<D, V> {
        self.timeline.abandon(&self.db, OVERTAKEN);
        self.has_new_tenure = false;
        // Only a master that has made way may get the directory back.
        if standing.is_replica || self.handover.is(Side::Successor) {
            self.handover.leave();
        }
        // A replica that stands by has no history for the operator's word.
        self.is_requested &= !standing.is_replica;
        Outcome::Wait(wait)
    }

    /// The record that names this server. `database` is that of the last base.
    fn as_holder(&mut self, standing: &Standing, last: LastWriter, database: Option<u64>) -> Holder {
        if last != LastWriter::Itself || self.holder.is_none() || self.origin != Origin::Original {
            self.has_new_tenure = true;
            self.membership.draw_tenure(self.origin);
            // A copy that succeeds a writer has become that writer.
            self.membership.is_copy &= last == LastWriter::Nobody;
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
            is_single: false,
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
