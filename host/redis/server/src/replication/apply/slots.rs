//! Deletes the keys of the slots that a master has given up.
//!
//! The deletions commit in batches, before the position moves past the command. After a crash the master
//! sends the command again.

use nokv_core::formats::redis::SPACES;
use nokv_redis_data::unit::Bytes;

use super::Master;
use crate::fail::Answer;
use crate::replication::resharding::Dropped;
use crate::server::state::Server;
use crate::store::backend::Table;

const BATCH_KEYS: usize = 256;

impl Master {
    pub(super) fn drop_slots(&self, server: &mut Server, slots: &Dropped) -> Answer<()> {
        // Earlier commands of an open transaction have not run yet. Any of their arguments may become a key.
        let (selected, queued) = {
            let client = self.client.borrow();
            let args = client.queue.iter().flat_map(|queue| &queue.commands).flat_map(|args| args.iter());
            let is_key = |arg: &&Bytes| crate::commands::args::check_name(arg).is_ok() && slots.contains(arg);
            (self.db_after(), Vec::from_iter(args.filter(is_key).map(|key| key.to_vec())))
        };

        let backend = server.keys.txn().backend().clone();
        for db in 0..SPACES as u8 {
            self.select(server, db)?;
            self.delete(server, &queued)?;
            let mut cursor = backend.scan_keys(Table::Keys(server.keys.space(db)), &[], None)?;
            let mut batch = Vec::new();
            while cursor.advance()? {
                if slots.contains(cursor.key()) {
                    batch.push(cursor.key().to_vec());
                }
                if batch.len() == BATCH_KEYS {
                    self.delete(server, &std::mem::take(&mut batch))?;
                }
            }
            self.delete(server, &batch)?;
        }
        self.select(server, selected)
    }

    fn select(&self, server: &mut Server, db: u8) -> Answer<()> {
        server.admit(&self.client, &[b"SELECT", db.to_string().as_bytes()]).map(drop)
    }

    fn delete(&self, server: &mut Server, keys: &[Vec<u8>]) -> Answer<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let args = Vec::from_iter(std::iter::once(&b"DEL"[..]).chain(keys.iter().map(Vec::as_slice)));
        server.admit(&self.client, &args).map(drop)
    }
}
