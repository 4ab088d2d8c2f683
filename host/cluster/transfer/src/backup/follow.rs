//! Stores a cluster's change feed beside its backups, for restores to a point in time.
//!
//! Each segment records the feed position at which it ends, and is written by an atomic rename. In a
//! directory, the newest one is replaced by longer versions of itself while it is small and grows, or has no
//! changes. On an object store, which may keep every version, each segment is written once.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. take a backup, unless the stored changes can be continued | a backup; the stored changes end where they did |
//! | b. write and sync the temporary file of the newest segment | as before; the next run removes that file |
//! | c. rename it into place, and sync the directory | the stored changes reach the segment's end |
//! | d. move the snapshot pin to that end | as after c |
//!
//! The next run continues at the end of the newest segment. If that is corrupt, or the cluster no longer has
//! the changes since then, it skips a segment number and continues at the backup of its step a.

use std::collections::VecDeque;

use nokv_backup_embedded::files::{idle_interval_ms, require_locked};
use nokv_client::{BlockingNet, Change, Client, ClusterError, Feed, Position, SnapshotPin, Span, unix_ms};
use nokv_core::vfs::{Anchor, Vfs, join};
use nokv_db::Error;

use crate::backup::archive::runs;
use crate::backup::segment::{Name, Segment};
use crate::backup::take::is_damage;
use crate::{Backup, BackupError, Backups, Progress, Result, create_dir, lock, write_file};

/// A segment is stored once it has this size, even in the middle of a transaction.
const SEGMENT_BYTES: usize = 8 << 20;
/// A stored segment below this size is extended, which means writing it again.
const EXTENDED_BYTES_MAX: usize = 128 << 10;

/// Stores the change feed of a cluster. See [`Backups::follow`].
pub struct Follower<'a, V: Vfs, N: BlockingNet> {
    /// The backup directory. It is boxed, so that `Unpin` does not depend on `V`.
    backups: Box<Backups<V>>,
    /// Finds the directory by its name, as a restore does.
    address: &'a Backups<V>,
    client: &'a Client<N>,
    backup: Backup,
    /// See `gap_since_unix_ms`.
    gap: Option<u64>,
    feed: Feed<N>,
    /// Changes that the feed has returned, and that are in no segment yet.
    pending: VecDeque<Change>,
    /// The newest segment, to which changes are appended.
    segment: Segment,
    /// The size of the changes in the stored version of `segment`.
    stored_bytes: usize,
    /// The timestamps of the last write, and of the last one that had new changes.
    stored_at: u64,
    changed_at: u64,
    /// Keeps the changes after the stored position in the cluster.
    pin: SnapshotPin<N>,
    _lock: V::Lock,
    _anchor: Anchor,
}

/// The end of the stored changes.
struct Tail {
    /// The timestamp at which the last run of segments starts. The changes have no gap since then.
    run_start: u64,
    name: Name,
    /// The newest segment, or `None` if it is corrupt.
    segment: Option<Segment>,
}

impl<V: Vfs> Backups<V> {
    /// Prepares to store the change feed, from where the stored changes end. Call [`Follower::catch_up`]
    /// periodically. Other backups can be taken meanwhile.
    ///
    /// If the stored changes cannot be continued, it first takes a backup as [`Backups::take`] does. If
    /// `is_full` is set, it always takes one, as [`Backups::take_full`] does.
    ///
    /// # Errors
    /// The same as for [`Backups::take`]. [`BackupError::Files`] if the directory already has a follower.
    pub fn follow<'a, N: BlockingNet>(
        &'a self,
        client: &'a Client<N>,
        is_full: bool,
        progress: Progress<'_>,
    ) -> Result<Follower<'a, V, N>> {
        let cluster = client.cluster();
        let dir = self.changes_dir();
        create_dir(&self.fs, &dir)?;
        // Check before taking the lock, which on an object store would stop the rightful follower.
        let stored = self.tail()?.and_then(|tail| tail.segment);
        let (now, _pin, newest) = self.admit(client, None, is_full)?;
        if stored.is_some_and(|stored| stored.cluster != cluster.id() || stored.to.timestamp() >= now) {
            return Err(BackupError::OtherCluster);
        }

        let (this, _anchor) = self.anchored()?;
        let _lock = lock(&this.fs, &dir)?;
        for entry in this.fs.list(&dir).map_err(|e| Error::io("list", &dir, e))? {
            if entry.name.ends_with(".feed.tmp") {
                let path = join(&dir, &entry.name);
                this.fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
            }
        }

        let open = |number, from: Position| {
            let pin = cluster.pin_snapshot(from.timestamp());
            // The changes of a restore or a full sync are stored too. No restore takes such a moment for whole.
            let mut feed = client.wait(cluster.unfenced().changes_since(&Span::default(), from.clone()))?;
            // Only a read shows whether the cluster still has the changes.
            let pending = client.wait(feed.next())?.into();
            Ok((feed, pending, Segment::empty(number, cluster.id(), from, cluster.clock_offset()), pin))
        };

        // Read the tail again, because another follower may have extended it before the lock was taken.
        let tail = this.tail()?;
        let last = tail.as_ref().and_then(|tail| tail.segment.as_ref());
        let continued = match last.map(|last| open(last.name.number + 1, last.to.clone())) {
            Some(Err(ClusterError::HistoryGone(_))) => None,
            continued => continued.transpose()?,
        };

        // A restore needs a backup within the current run of changes. Take one if there is none.
        let is_base = |backup: &Backup| tail.as_ref().is_some_and(|tail| tail.run_start <= backup.timestamp);
        let backup = match newest.filter(|newest| continued.is_some() && is_base(newest)) {
            Some(newest) => newest,
            None if is_full => this.take_full(client, progress)?,
            None => this.take(client, progress)?,
        };

        let abandoned_tail = if continued.is_none() { tail.as_ref() } else { None };
        let gap = abandoned_tail.map(|Tail { name, .. }| {
            name.offset().to_wall(unix_ms(last.map_or(name.start, |last| last.to.timestamp())))
        });

        let (feed, pending, segment, pin) = match continued {
            Some(continued) => continued,
            None => {
                // The skipped number marks the gap in the changes.
                let number = tail.as_ref().map_or(1, |tail| tail.name.number + 2);
                open(number, Position::after(backup.timestamp).in_cluster(cluster.id()))?
            }
        };

        Ok(Follower {
            backups: Box::new(this),
            address: self,
            client,
            backup,
            gap,
            feed,
            pending,
            segment,
            stored_bytes: 0,
            stored_at: 0,
            changed_at: now,
            pin,
            _lock,
            _anchor,
        })
    }

    fn tail(&self) -> Result<Option<Tail>> {
        let names = self.segments()?;
        let Some(run) = runs(&names).next_back() else { return Ok(None) };
        let name = run[run.len() - 1];
        let segment = match self.segment(name) {
            Err(error) if is_damage(&error) => None,
            segment => Some(segment?),
        };
        Ok(Some(Tail { run_start: run[0].start, name, segment }))
    }
}

impl<V: Vfs, N: BlockingNet> Follower<'_, V, N> {
    /// The newest backup when this follower started, which it may have taken itself.
    pub const fn backup(&self) -> &Backup {
        &self.backup
    }

    /// Returns the wall time at which an earlier run's changes end, in Unix milliseconds, if the changes
    /// between that run and [`Follower::backup`] were lost to garbage collection or corruption.
    pub const fn gap_since_unix_ms(&self) -> Option<u64> {
        self.gap
    }

    /// Stores all changes that were committed before this call. Returns the timestamp up to which the stored
    /// changes are complete and durable.
    ///
    /// # Errors
    /// After [`ClusterError::HistoryGone`], drop the follower and call [`Backups::follow`] again. After any
    /// other error of the cluster or the file system, the call can be repeated.
    pub fn catch_up(&mut self) -> Result<u64> {
        self.advance(false)
    }

    /// Stores changes as [`Follower::catch_up`] does. On an object store, the longer the cluster is idle, the
    /// less often it writes an empty segment to record that.
    #[doc(hidden)]
    pub fn catch_up_lazily(&mut self) -> Result<u64> {
        self.advance(self.is_object_store())
    }

    fn is_object_store(&self) -> bool {
        let capabilities = self.backups.fs.capabilities();
        !capabilities.directory_sync && !capabilities.hard_links
    }

    fn advance(&mut self, is_lazy: bool) -> Result<u64> {
        let now = self.client.wait(self.client.cluster().timestamps(1))?;
        loop {
            if self.segment.bytes() >= SEGMENT_BYTES {
                self.store()?;
            } else if let Some(change) = self.pending.pop_front() {
                self.segment.push(&change);
            } else if self.feed.position().timestamp() < now {
                self.pending = self.client.wait(self.feed.next())?.into();
            } else {
                // Record an idle period in a new, empty segment, so that the stored changes are not written
                // again.
                if self.stored_bytes > 0 && self.stored_bytes == self.segment.bytes() {
                    self.begin_segment();
                }
                self.segment.to = self.feed.position().clone();

                let since = |at| unix_ms(now).saturating_sub(unix_ms(at));
                if !is_lazy
                    || self.segment.bytes() > 0
                    || since(self.stored_at) >= idle_interval_ms(since(self.changed_at))
                {
                    self.store()?;
                }
                if !self.is_object_store() {
                    require_locked(&self.address.fs, &self.address.changes_dir())?;
                }
                return Ok(self.segment.to.timestamp());
            }
        }
    }

    /// Writes the current segment durably, and moves the snapshot pin to its end. Begins a new segment if
    /// this one must not be extended.
    fn store(&mut self) -> Result<()> {
        debug_assert!(
            self.stored_bytes <= self.segment.bytes(),
            "a stored segment is replaced by a shorter one"
        );
        let backups = &self.backups;
        let client = self.client;
        let segment = &mut self.segment;
        let cluster = client.cluster();
        // The fence precedes the first co-located row, so its latest state covers all changes read so far.
        write_file(&backups.fs, &backups.changes_dir(), &segment.name.file(), &segment.encode())?;
        // ORDER: the cluster may collect changes only once they are durable here.
        self.pin = cluster.pin_snapshot(segment.to.timestamp());
        self.stored_bytes = segment.bytes();
        self.stored_at = segment.to.timestamp();
        if segment.bytes() > 0 {
            self.changed_at = self.stored_at;
        }
        if segment.bytes() >= EXTENDED_BYTES_MAX
            || cluster.clock_offset() != segment.name.offset()
            || self.is_object_store()
        {
            self.begin_segment();
        }
        Ok(())
    }

    fn begin_segment(&mut self) {
        debug_assert_eq!(
            self.stored_bytes,
            self.segment.bytes(),
            "changes are dropped before they are stored"
        );
        let Segment { name, cluster, to, .. } = &self.segment;
        self.segment =
            Segment::empty(name.number + 1, *cluster, to.clone(), self.client.cluster().clock_offset());
        self.stored_bytes = 0;
    }
}
