//! The former interface between a server and a cluster, whose leaders ran only single commands.

use std::ops::Range;
use std::sync::Arc;

use nokv_core::formats::redis::SPACES;
pub use nokv_redis_data::cluster::*;
use nokv_redis_data::commands::Settings;
use nokv_redis_data::unit::{Audience, Caller, Unit};

use crate::commands::args::STRING_BYTES_MAX;
use crate::executor::batch::{Notification, Stop, UnitBatch, UnitReport};
use crate::executor::leader::Runner;
use crate::store::backend::Backend;

/// Runs commands at the leader of a region.
pub mod leader {
    pub use crate::executor::leader::{Needs, Runner};
}

impl Runner {
    /// Runs the commands of a batch at the time `now`. Stops early once `has_room` returns false.
    #[deprecated(note = "use `run_units`, which also runs transactions and scripts")]
    pub fn run(
        &mut self,
        batch: &Batch,
        backend: Arc<dyn Backend>,
        (now, numbers): (u64, Range<u64>),
        has_room: impl Fn() -> bool,
    ) -> Report {
        self.begin_request();
        self.run_units(&batch.clone().into(), backend, (now, numbers), has_room).into()
    }
}

impl From<Batch> for UnitBatch {
    fn from(batch: Batch) -> Self {
        let mut spaces = std::array::from_fn(|space| space as u8);
        spaces.swap(usize::from(batch.db) % SPACES, usize::from(batch.space) % SPACES);
        let settings =
            Settings::for_leader(STRING_BYTES_MAX, batch.hll_sparse_bytes_max, batch.stream_node_entries);
        let Batch { commands, db, protocol, events, .. } = batch;
        let audience = Audience::default();
        Self {
            caller: Caller { db, spaces, protocol, settings, events, user: None, code: Vec::new(), audience },
            units: commands.into_iter().map(|args| Unit { args, ..Unit::default() }).collect(),
            writes: true,
            reports_writes: false,
        }
    }
}

impl From<UnitReport> for Report {
    fn from(report: UnitReport) -> Self {
        let events = report.notifications.into_iter().filter_map(|notification| match notification {
            Notification::Event(name, _, key) => Some((name, key)),
            Notification::Message(..) => None,
        });
        Self {
            replies: report.replies,
            is_declined: !matches!(report.stop, Stop::Resend),
            events: events.collect(),
            first_expiry: report.expiries.into_iter().map(|(_, time)| time).min(),
            hits: report.hits,
            misses: report.misses,
            expired: report.expired,
        }
    }
}
