//! The queues of the reads, or of the writes, of one gateway, and the choice of the batches that leave
//! together.
//!
//! A *round* is the requests that leave at one moment, for all regions. They share one timestamp request and
//! one message for each store, so the cost of a round follows the number of stores.
//!
//! 1. Few rounds are in flight, and batches that arrive meanwhile form the next one. Without this limit, many
//!    regions would give nearly every batch a request and a message of its own.
//! 2. A round that is older than [`PACE_MS`] does not count, so a slow region holds others back only briefly.
//! 3. A region has a limited number of requests in flight, and a few more while they are small.
//! 4. A round follows one in flight only once it is as large. Otherwise the first client to send again would
//!    get a round, and its syncs, for itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nokv_redis_data::unit::Code;

use super::{BATCH_UNITS_MAX, PROGRAM_BYTES_MAX, Waiter};

/// The maximum number of timestamps of one request, for new collections.
const NUMBERS_MAX: u32 = 32 << 10;
/// The framing overhead of one batch or script in a coprocessor request.
const FRAME_BYTES: usize = 64;
/// Concurrent writes per region: one can fetch its timestamp while the other is being replicated.
pub(super) const WRITES_IN_FLIGHT_MAX: usize = 2;
/// The limit on concurrent requests per region that applies while they have fewer than [`FULL_ROUND`] commands
/// in total. During a slow sync they collect in the leader's next Raft entry, whereas a write that is still
/// queued here misses that entry's sync too.
const SMALL_IN_FLIGHT_MAX: usize = 8;
/// Concurrent reads per region. Those that wait for the disk must not hold back the others; rule 1 limits the
/// fast ones.
pub(super) const READS_IN_FLIGHT_MAX: usize = 16;
/// How long a round counts towards the limit.
pub(super) const PACE_MS: u64 = 5;
/// This many commands are worth a round of their own, however many are in flight.
const FULL_ROUND: usize = 128;

/// The batches of one coprocessor request, at least one.
pub(super) struct Program {
    pub(super) region: u64,
    pub(super) round: u64,
    pub(super) commands: usize,
    pub(super) waiters: Vec<Waiter>,
    pub(super) code: Vec<Code>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiter>,
    /// The number of requests in flight. `commands` is the number of their commands.
    running: usize,
    commands: usize,
}

/// A round in flight. `running` counts its unfinished requests.
struct Round {
    id: u64,
    begun_ms: u64,
    running: usize,
    commands: usize,
}

/// The per-region queues of a gateway's reads, or of its writes. The module describes when batches leave.
pub(super) struct Lane {
    /// The queues by region id. Each has a waiting batch or a request in flight.
    queues: BTreeMap<u64, Queue>,
    rounds: Vec<Round>,
    rounds_max: usize,
    in_flight_max: usize,
    last_round: u64,
    /// The commands that were queued since the last round.
    arrived: usize,
    /// The commands in all queues.
    queued: usize,
    /// Whether a round might take a batch that the last one could not.
    has_work: bool,
}

impl Lane {
    pub(super) const fn new(rounds_max: usize, in_flight_max: usize) -> Self {
        Self {
            queues: BTreeMap::new(),
            rounds: Vec::new(),
            rounds_max,
            in_flight_max,
            last_round: 0,
            arrived: 0,
            queued: 0,
            has_work: false,
        }
    }

    /// Returns whether no batch is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns whether batches wait only for a round to end or to grow old.
    pub(super) fn is_held_back(&self) -> bool {
        let is_small = self.rounds.last().is_some_and(|last| self.queued < last.commands.min(FULL_ROUND));
        self.has_work && self.arrived < FULL_ROUND && (self.rounds.len() >= self.rounds_max || is_small)
    }

    /// Returns whether the next round can leave.
    pub(super) fn is_due(&self) -> bool {
        self.has_work && !self.is_held_back()
    }

    pub(super) fn push(&mut self, region: u64, waiter: Waiter) {
        self.arrived += waiter.commands;
        self.queued += waiter.commands;
        self.has_work = true;
        self.queues.entry(region).or_default().waiting.push_back(waiter);
    }

    /// Ends a request. The batches in `again` go back to the head of their queue.
    pub(super) fn end(&mut self, region: u64, round: u64, commands: usize, again: Vec<Waiter>) {
        self.rounds.retain_mut(|known| {
            known.running -= usize::from(known.id == round);
            known.running > 0
        });
        let Some(queue) = self.queues.get_mut(&region) else { return };
        queue.running -= 1;
        queue.commands -= commands;
        for waiter in again.into_iter().rev() {
            self.queued += waiter.commands;
            queue.waiting.push_front(waiter);
        }
        self.has_work |= !queue.waiting.is_empty();
        if queue.running == 0 && queue.waiting.is_empty() {
            self.queues.remove(&region);
        }
    }

    /// Removes the queued batches whose deadline has passed, and returns them with their regions.
    pub(super) fn take_late(&mut self, now_ms: u64) -> Vec<(u64, Waiter)> {
        let mut all = Vec::new();
        self.queues.retain(|region, queue| {
            let (late, waiting): (VecDeque<_>, _) =
                queue.waiting.drain(..).partition(|waiter| waiter.deadline_ms <= now_ms);
            queue.waiting = waiting;
            all.extend(late.into_iter().map(|waiter| (*region, waiter)));
            queue.running > 0 || !queue.waiting.is_empty()
        });
        self.queued -= all.iter().map(|(_, waiter)| waiter.commands).sum::<usize>();
        all
    }

    /// Returns the requests of the next round; none if it is not due.
    pub(super) fn next_round(&mut self, now_ms: u64) -> Vec<Program> {
        self.rounds.retain(|round| now_ms < round.begun_ms + PACE_MS);
        let mut programs = Vec::new();
        if !self.is_due() {
            return programs;
        }
        self.arrived = 0;
        self.has_work = false;
        self.last_round += 1;
        for (&region, queue) in &mut self.queues {
            while queue.may_send(self.in_flight_max) {
                let (waiters, code) = queue.take();
                let commands = waiters.iter().map(|waiter| waiter.commands).sum();
                queue.running += 1;
                queue.commands += commands;
                programs.push(Program { region, round: self.last_round, commands, waiters, code });
            }
        }
        if !programs.is_empty() {
            let commands = programs.iter().map(|program| program.commands).sum();
            self.queued -= commands;
            self.rounds.push(Round {
                id: self.last_round,
                begun_ms: now_ms,
                running: programs.len(),
                commands,
            });
        }
        programs
    }
}

impl Queue {
    fn may_send(&self, in_flight_max: usize) -> bool {
        let has_small_ones = self.commands < FULL_ROUND && self.running < SMALL_IN_FLIGHT_MAX;
        !self.waiting.is_empty() && (self.running < in_flight_max || has_small_ones)
    }

    /// Dequeues the batches that fit in one request, at least one, with their code.
    fn take(&mut self) -> (Vec<Waiter>, Vec<Code>) {
        let mut count = 0;
        let mut code = Vec::<Code>::new();
        let mut commands = 0;
        let mut bytes = 0;
        let mut numbers = 0_u32;
        for waiter in &self.waiting {
            let is_new = |new: &&Code| !code.iter().any(|known| Arc::ptr_eq(&known.text, &new.text));
            let new: Vec<Code> = waiter.code.iter().filter(is_new).cloned().collect();
            commands += waiter.commands;
            bytes += FRAME_BYTES
                + waiter.encoded.len()
                + new.iter().map(|code| FRAME_BYTES + code.text.len()).sum::<usize>();
            numbers = numbers.saturating_add(waiter.numbers);
            let fits = commands <= BATCH_UNITS_MAX && bytes <= PROGRAM_BYTES_MAX && numbers <= NUMBERS_MAX;
            if count > 0 && (!fits || waiter.version != self.waiting[0].version) {
                break;
            }
            code.extend(new);
            count += 1;
        }
        (self.waiting.drain(..count).collect(), code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batcher::WRITE_ROUNDS_MAX;

    /// Queues a batch for region 1, and returns how many batches leave.
    fn send(lane: &mut Lane, commands: usize, now_ms: u64) -> usize {
        let waiter = Waiter {
            key: nokv_client::Bytes::new(),
            version: 0,
            deadline_ms: u64::MAX,
            needs_time: false,
            client: None,
            encoded: Vec::new(),
            commands,
            numbers: 0,
            code: Vec::new(),
            sender: tokio::sync::oneshot::channel().0,
        };
        lane.push(1, waiter);
        lane.next_round(now_ms).iter().map(|program| program.waiters.len()).sum()
    }

    #[test]
    fn writes_pass_requests_that_wait_for_a_slow_disk_but_not_those_just_sent() {
        let mut lane = Lane::new(WRITE_ROUNDS_MAX, WRITES_IN_FLIGHT_MAX);
        assert_eq!([0; 4].map(|now_ms| send(&mut lane, 1, now_ms)), [1, 1, 0, 0]);
        assert_eq!(send(&mut lane, 1, PACE_MS), 3);

        let later: usize = (2..100).map(|step| send(&mut lane, 1, step * PACE_MS)).sum();
        assert_eq!(3 + later, SMALL_IN_FLIGHT_MAX);
    }

    #[test]
    fn a_second_round_waits_until_it_is_as_large_as_the_first_or_that_has_ended() {
        let mut lane = Lane::new(WRITE_ROUNDS_MAX, WRITES_IN_FLIGHT_MAX);
        assert_eq!([3, 1, 1, 1].map(|commands| send(&mut lane, commands, 0)), [1, 0, 0, 3]);
        lane.end(1, 1, 3, Vec::new());
        assert_eq!(send(&mut lane, 1, 0), 0);
        lane.end(1, 2, 3, Vec::new());
        assert_eq!(lane.next_round(0).len(), 1);
    }

    #[test]
    fn large_requests_stay_two_in_flight_until_they_end() {
        let mut lane = Lane::new(WRITE_ROUNDS_MAX, WRITES_IN_FLIGHT_MAX);
        assert_eq!([0, 1, 2].map(|step| send(&mut lane, FULL_ROUND, step * PACE_MS)), [1, 1, 0]);
        lane.end(1, 1, FULL_ROUND, Vec::new());
        assert_eq!(send(&mut lane, 1, 3 * PACE_MS), 2);
    }
}
