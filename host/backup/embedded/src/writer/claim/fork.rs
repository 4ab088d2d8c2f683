//! Begins a separate history, and keeps watch over the other histories at the address.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. write the new history's lineage | a directory that no listing shows |
//! | b. the database, and then the history, records a new tenure | a history without data, which no restore heeds |
//! | c. the caller records that the directory is an original | its restarts continue the history |

use nokv_db::origin::Origin;
use nokv_db::{Result, Vfs};

use super::{Claim, LOCK_WAIT_MS, OVERTAKEN, Outcome, Standing, has_true_lock};
use crate::format::Archive;
use crate::histories::{Cause, History, Survey, draw_name};
use crate::writer::home::is_master;
use crate::writer::rule::{LastWriter, Role, Wait};
use crate::writer::target::{of_another_database, taken};
use crate::writer::{Holder, QUIET_MS, Writer};

/// How long a server waits for the roles of a pair to settle.
const ROLES_MS: u64 = 30_000;
/// How often a writer compares its history with the others, in a directory and in a bucket.
const REVIEW_MS: (u64, u64) = (2000, 300_000);

impl<V: Vfs> Claim<V> {
    /// Why a server that may not continue its home does not begin a history yet. Each history is a whole copy that
    /// the operator has to remove, so a pair that is only changing its roles gets a moment.
    pub(super) fn reason_to_defer(
        &mut self,
        last: LastWriter,
        standing: &Standing,
        unsettled: Option<(Standing, u64)>,
    ) -> Result<Option<Wait>> {
        let is_of_replica = self.holder.as_ref().is_some_and(|holder| holder.is_replica);
        if standing.is_starting {
            let is_mistake = last == LastWriter::Stranger && !standing.is_replica && !is_of_replica;
            return if is_mistake { Err(of_another_database()) } else { Ok(Some(Wait::ForStart)) };
        }

        let (wait, patience_ms) = if standing.is_replica {
            let holder_id = self.holder.as_ref().and_then(|holder| holder.replication_ids.first());
            let is_recorded = holder_id == standing.replication_ids.first();
            match last {
                // Without a link it gets no new data, and cannot tell whether the writer is its master.
                _ if !standing.is_linked || (is_recorded && !is_of_replica) => {
                    return Ok(Some(Wait::ForPromotion));
                }
                _ if is_recorded || self.is_requested => return Ok(None),
                // Its master may be watching the address after a power failure.
                LastWriter::Partner => (Wait::ForPromotion, QUIET_MS + 2 * ROLES_MS),
                _ => (Wait::ForPromotion, ROLES_MS),
            }
        } else if self.is_beside_old_master(last, standing) {
            // In a failover, that is about to follow this server.
            (Wait::ForRoles, LOCK_WAIT_MS)
        } else {
            // The writer may turn out to follow this server. Or this is a former master, which is about to follow.
            let is_idle_partner = last == LastWriter::Partner && self.db.published_seq() == self.kept_seq;
            if self.is_requested || self.origin != Origin::Original || !(is_of_replica || is_idle_partner) {
                return Ok(None);
            }
            (Wait::ForRoles, ROLES_MS)
        };

        let now_ms = self.now_ms();
        let since_ms = unsettled.filter(|(then, _)| then == standing).map_or(now_ms, |(_, ms)| ms);
        self.unsettled = Some((standing.clone(), since_ms));
        Ok((now_ms - since_ms < patience_ms).then_some(wait))
    }

    /// A promoted copy cannot tell a failover from a test, so neither it nor its old master outranks the other.
    fn is_beside_old_master(&self, last: LastWriter, standing: &Standing) -> bool {
        self.role(standing) == Role::PromotedCopy && last == LastWriter::Partner
    }

    pub(super) fn cause_of_fork(&self, last: LastWriter, standing: &Standing) -> Cause {
        match () {
            () if self.given_up.as_ref() == Some(&self.home) => Cause::Promoted,
            () if self.is_beside_old_master(last, standing) => Cause::Promoted,
            () if last == LastWriter::Stranger => Cause::Stranger,
            () if standing.is_replica => Cause::Replica,
            () if self.origin != Origin::Original => Cause::Copy,
            () => Cause::Overtaken,
        }
    }

    /// Begins a history beside `histories`, whose parent is this server's home.
    pub(super) fn fork<D: Vfs>(
        &mut self,
        address: &Archive<D>,
        histories: &[History<D>],
        cause: Cause,
        keys: u32,
        standing: &Standing,
    ) -> Result<Outcome<D, V>> {
        let archive = address.of_history(self.new_name.get_or_insert_with(draw_name));
        let survey = Survey::of(histories.to_vec())?;
        let mut lineage = survey.fork(&self.home, cause, self.db.engine().wall_ms());
        if self.has_word() {
            lineage = survey.take_over(&archive.history, lineage);
        }

        self.timeline.abandon(&self.db, OVERTAKEN);
        let writer = self.lock(&archive, keys)?;
        writer.target.archive.set_lineage(&lineage)?;

        // Whatever this database has written to its home, it no longer has a right to that.
        self.membership.forget(self.holder.as_ref());
        self.membership.is_copy = !self.has_word() && (self.membership.is_copy || self.origin.is_copy());
        self.holder.take_if(|_| cause == Cause::Stranger);
        let holder = self.as_holder(standing, LastWriter::Nobody, None);
        self.announce(&writer.target.archive, holder, standing)?;

        tracing::warn!(
            history = archive.history,
            parent = self.home,
            ?cause,
            "the backup begins a separate history"
        );
        self.home = archive.history;
        self.is_requested = false;
        Ok(self.begin_writing(writer))
    }

    /// A promoted server has waited in vain for its old master to unlock `home`. Ends that history.
    pub(super) fn give_up_handover<D: Vfs>(&mut self, home: &History<D>, standing: &Standing) -> Result<()> {
        let holder = self.holder.clone().unwrap_or_default();
        home.close(holder.tenure, self.new_name.get_or_insert_with(draw_name))?;
        self.given_up = Some(self.home.clone());
        // Otherwise the old master would take the history back from a successor that seems lost.
        self.announce(&home.archive, Holder { awaits_lock: false, ..holder }, standing)
    }

    /// A replica whose master writes `home` ends its own histories. It has that master's data now.
    pub(super) fn make_way<D: Vfs>(&self, home: &History<D>, histories: &[History<D>]) -> Result<()> {
        // The tenures of a copy are those of its original.
        if self.origin != Origin::Original {
            return Ok(());
        }

        let is_own = |holder: &&Holder| self.membership.recency_of(holder.tenure).is_some();
        let others =
            histories.iter().filter(|other| other.name() != home.name() && other.closed_for().is_none());
        for other in others {
            if let Some(holder) = other.holder.as_ref().filter(is_own) {
                other.close(holder.tenure, home.name())?;
            }
        }
        Ok(())
    }

    /// Records the operator's word, and finds out what a restore would take. Fails as if the history were taken if
    /// this server follows a master that writes another one.
    pub(super) fn review<D: Vfs>(
        &mut self,
        address: &Archive<D>,
        writer: &Writer<D, V>,
        standing: &Standing,
    ) -> Result<()> {
        if !self.is_requested && self.now_ms() < self.review_ms {
            return Ok(());
        }
        self.review_ms = self.now_ms() + if has_true_lock(address) { REVIEW_MS.0 } else { REVIEW_MS.1 };

        let own = &writer.target.archive;
        let survey = address.survey()?;
        let others = survey.histories().iter().filter(|other| other.name() != own.history);
        let mut writers = others.filter(|other| other.closed_for().is_none()).flat_map(|other| &other.holder);
        if self.role(standing) == Role::Replica
            && writers.any(|holder| self.is_other_master(holder, standing))
        {
            return Err(taken(&own.dir));
        }
        self.rivalry = survey.review(own, self.db.engine().wall_ms(), self.is_requested)?;
        if std::mem::take(&mut self.is_requested) && std::mem::take(&mut self.membership.is_copy) {
            self.membership.save(&self.db);
        }
        Ok(())
    }

    pub(super) fn is_other_master(&self, holder: &Holder, standing: &Standing) -> bool {
        is_master(holder, standing, false) && self.membership.recency_of(holder.tenure).is_none()
    }
}
