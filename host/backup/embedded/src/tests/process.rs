//! One of several servers with the same backup address.

use std::sync::Arc;

use nokv_core::clock::ManualClock;
use nokv_db::origin::Origin;
use nokv_db::{Db, Options};
use nokv_testkit::{AnyFs, open_db};
use nokv_vfs_mem::MemFs;

use super::bucket::Bucket;
use super::options;
use crate::{Archive, Claim, Outcome, Policy, Standing, Timeline, Wait, Writer, is_taken};

pub(super) struct Process {
    pub disk: MemFs,
    pub db: Db<AnyFs>,
    pub archive: Archive<Bucket>,
    pub claim: Claim<AnyFs>,
    pub standing: Standing,
    pub writer: Option<Writer<Bucket, AnyFs>>,
    pub wait: Option<Wait>,
}

impl Process {
    /// Starts a master.
    pub fn start(
        disk: MemFs,
        origin: Origin,
        replication_ids: Vec<String>,
        bucket: &Bucket,
        clock: &Arc<ManualClock>,
        policy: Policy,
    ) -> Self {
        let db = open_db(disk.clone(), Options { clock: Some(clock.clone()), ..options() }).unwrap();
        Self {
            claim: Claim::new(db.clone(), Timeline::resume(&db).unwrap(), policy, 96 << 10, origin),
            archive: Archive::new(bucket.for_new_process(), "backup"),
            standing: Standing { replication_ids, ..Standing::default() },
            writer: None,
            wait: None,
            disk,
            db,
        }
    }

    /// As the server's thread does, for at most `steps` uploads.
    pub fn run(&mut self, steps: usize) {
        if self.writer.is_none() {
            self.wait = None;
            match self.claim.poll(&self.archive, 0, &self.standing) {
                Ok(Outcome::Writer(writer)) => self.writer = Some(*writer),
                Ok(Outcome::Wait(wait)) => self.wait = Some(wait),
                Err(error) => assert!(is_taken(&error), "{error}"),
            }
        }
        let Some(writer) = &mut self.writer else { return };
        let step = |_| self.claim.keep(&self.archive, writer, &self.standing).and_then(|()| writer.step());
        if let Some(Err(error)) = (0..steps).map(step).find(|stepped| *stepped != Ok(true)) {
            assert!(is_taken(&error), "{error}");
            self.writer = None;
        }
    }

    /// The history that it writes.
    pub fn history(&self) -> Option<&str> {
        self.writer.as_ref().map(Writer::history)
    }

    pub fn follow(&mut self, master_ids: Vec<String>) {
        self.standing.is_replica = true;
        self.standing.is_linked = true;
        self.standing.replication_ids = master_ids;
    }

    pub fn promote(&mut self, id: String) {
        let standing = &mut self.standing;
        standing.replication_ids = vec![id, standing.replication_ids[0].clone()];
        standing.is_replica = false;
        standing.is_linked = false;
        standing.promotions += 1;
    }

    pub fn stop(mut self) -> MemFs {
        if let Some(mut writer) = self.writer {
            writer.catch_up().and_then(|()| self.claim.release(writer)).unwrap();
        }
        self.db.close().unwrap();
        self.disk
    }

    pub fn kill(self) -> MemFs {
        self.disk.kill_clone()
    }
}
