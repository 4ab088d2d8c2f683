//! A queue of one client stream's reads for the read pool.
//!
//! A read whose deadline has passed is not started. Its client has sent it again or given up, so on an
//! overloaded disk it would only make the reads behind it late too.

use std::collections::VecDeque;
use std::time::Instant;

use nokv_db::{MemIndex, Vfs};
use nokv_net::Account;
use nokv_proto::v1::refusal::Why;
use tokio::task::JoinSet;

use super::{Calls, InFlight, weight};
use crate::group::{Permit, Read, Reply};
use crate::read::point::QUICK_KEYS_MAX;
use crate::refusal::refused;
use crate::{limits, read};

pub(super) type Replies = Vec<(Reply, InFlight)>;

#[derive(Default)]
pub(super) struct ReadQueue {
    /// Reads that have not started.
    pub waiting: VecDeque<(Permit, InFlight)>,
    /// Reads on other threads; `None` if one has panicked.
    pub running: JoinSet<Option<Replies>>,
}

/// Returns whether a read is a scan or has many keys.
pub(super) fn is_long(permit: &Permit) -> bool {
    !matches!(&permit.read, Read::Get(get) if get.keys.len() <= QUICK_KEYS_MAX)
}

fn too_late(in_flight: InFlight) -> (Reply, InFlight) {
    (Reply::Answer(refused(Why::Deadline(true))), in_flight)
}

impl ReadQueue {
    pub fn has_room(&self, account: &Account) -> bool {
        self.running.is_empty()
            || (self.running.len() < limits::READS_AT_ONCE && !account.is_under_memory_pressure())
    }

    /// Starts the reads for which there is room. Adds the refusals of late ones to `ready`.
    pub fn advance<V: Vfs, I: MemIndex>(
        &mut self,
        calls: &Calls<V, I>,
        account: &Account,
        ready: &mut VecDeque<(Reply, InFlight)>,
    ) {
        while let Some((permit, in_flight)) = self.waiting.pop_front() {
            if in_flight.deadline <= Instant::now() {
                ready.push_back(too_late(in_flight));
            } else if self.has_room(account) {
                self.start(calls, permit, in_flight);
            } else {
                self.waiting.push_front((permit, in_flight));
                return;
            }
        }
        // An idle stream is not charged for the capacity of its queues.
        self.waiting = VecDeque::new();
    }

    fn start<V: Vfs, I: MemIndex>(&mut self, calls: &Calls<V, I>, permit: Permit, mut in_flight: InFlight) {
        let readers = &calls.readers;
        let reads = calls.inputs.reads.clone();
        let db = calls.db.clone();
        let permits = readers.permits.clone();
        let pool = readers.blocking.clone();
        let long_permits = is_long(&permit).then(|| readers.long_permits.clone());

        // Reserve memory quota for the response before the read runs, so that under memory pressure client
        // streams stop starting reads before their responses exceed the limit.
        in_flight.held.set(in_flight.held.bytes() + limits::ANSWER_BYTES);

        self.running.spawn(async move {
            let long = if let Some(permits) = long_permits { Some(permits.take(1).await) } else { None };
            let thread = (long, permits.take(1).await);
            if in_flight.deadline <= Instant::now() {
                return Some(vec![too_late(in_flight)]);
            }

            let find = move || {
                let _watched = reads.begin(is_long(&permit));
                (
                    read::run(&db, &permit).unwrap_or_else(|error| refused(Why::Failed(error.to_string()))),
                    thread,
                )
            };
            let (answer, _thread) = pool.spawn_blocking(find).await.ok()?;
            in_flight.held.set(weight(&answer));
            Some(vec![(Reply::Answer(answer), in_flight)])
        });
    }
}
