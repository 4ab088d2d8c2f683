//! Gathers the facts for the [rule](crate::writer::rule) without a lock.
//!
//! A directory's lock is held exactly while its writer lives, so trying it shows whether the history is
//! quiet, and a successor has to ask for it. An object store gives its lock to the latest caller, so only
//! watching the files shows that.

use nokv_db::origin::Origin;
use nokv_db::{Result, Vfs};

use super::{Claim, Standing, has_true_lock};
use crate::format::{Archive, BaseName};
use crate::writer::QUIET_MS;
use crate::writer::chain::Chain;
use crate::writer::handover::Side;
use crate::writer::rule::{Activity, LastWriter, Role};

impl<V: Vfs> Claim<V> {
    pub(super) fn role(&self, standing: &Standing) -> Role {
        let is_copy = self.origin.is_copy() || (self.membership.is_copy && !self.has_word());
        match standing.is_replica {
            true if standing.replication_ids.is_empty() => Role::EmptyReplica,
            true => Role::Replica,
            false if standing.promotions != self.promotions && is_copy => Role::PromotedCopy,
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

    pub(super) fn last_writer_of(
        &mut self,
        archive: &Archive<impl Vfs>,
        bases: &[BaseName],
        standing: &Standing,
    ) -> Result<LastWriter> {
        if self.was_last_writer(archive, bases)? {
            return Ok(LastWriter::Itself);
        }
        if self.holder.is_none() && bases.is_empty() && archive.changes_after(None)?.is_empty() {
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
            _ if self.origin.is_copy() => Ok(false),
            Some(holder) if holder.tenure != self.membership.tenure => Ok(false),
            Some(holder) if holder.awaits_lock => Ok(true),
            // A delayed record of the stop may have replaced that of a later writer.
            Some(holder) if holder.stop.is_some() && holder.stop == self.membership.stop => {
                holder.end_at_stop.map_or(Ok(true), |end| Ok(!archive.has_changes_after(end, bases)?))
            }
            _ => Chain::noted(&self.timeline)
                .map_or(Ok(self.has_new_tenure && self.origin == Origin::Original), |own| {
                    own.is_latest(archive, bases)
                }),
        }
    }

    /// Whether the notes are of this address, and its backup has gone on without them.
    pub(super) fn is_overtaken(&self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<bool> {
        match Chain::noted(&self.timeline) {
            Some(own) if own.is_at(archive) => Ok(!own.is_latest(archive, bases)?),
            _ => Ok(false),
        }
    }

    /// Whether this server, which cannot prove that it wrote last, may take the history once it is quiet.
    pub(super) fn is_heir(
        &mut self,
        archive: &Archive<impl Vfs>,
        bases: &[BaseName],
        standing: &Standing,
    ) -> Result<bool> {
        if self.is_requested || self.origin != Origin::Original {
            return Ok(false);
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

    pub(super) fn activity(&mut self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<Activity> {
        let successor = self.holder.as_ref().filter(|holder| holder.awaits_lock);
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
        let fingerprint = (self.holder.clone(), base, archive.changes_after(base)?.len());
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
}
