//! Conversions for the former interface between a server and a cluster, whose leaders ran only single
//! commands.

use nokv_core::formats::redis::SPACES;
use nokv_redis_data::cluster::{Batch, Report};
use nokv_redis_data::commands::Settings;
use nokv_redis_data::unit::{Audience, Caller, Unit};

use crate::batch::{Notification, Stop, UnitBatch, UnitReport};
use crate::commands::args::STRING_BYTES_MAX;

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
            reply_bytes_max: 0,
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
