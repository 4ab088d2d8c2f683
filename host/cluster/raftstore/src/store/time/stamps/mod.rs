//! Requests for which the store takes the timestamps itself, because it leads the control region too.
//! Decision 21 has the safety argument. For a get, any other leader fetches them: see `fetch`.
//!
//! ```text
//! read    take timestamps -> run the command, and confirm both leaders in one round -> reply
//! write   confirm the control region's leader, and take timestamps -> run the command -> replicate -> reply
//! ```
//! 1. No timestamp and no result leaves the store before the control region's leader is confirmed.
//! 2. A write never runs at an unconfirmed timestamp: its Raft entry could commit whatever the confirmation
//!    says.
//! 3. A read takes the steps of a write if the TSO has no timestamp ready.
//! 4. The terms of the request's sender can stand for the confirmations. They are older than the timestamp, so
//!    the rows of such a read may not be a snapshot at it. See decision 56.
//! 5. The TSO waits for the log, which may stall. A get of the latest values then returns to its client, which
//!    can read without a timestamp.

use std::collections::BTreeMap;

use nokv_db::{MemIndex, Vfs};
use nokv_percolator::unix_ms;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Request, Sender, Stamped, Time, TimeQuestion, TimeRange, Value, stamped};

use crate::group::{Now, Reply, Ticket, control};
use crate::planted::{self, Bug};
use crate::refusal::refused;
use crate::store::{Outbox, Store};

mod fetch;

/// The store's own tickets start here. Each request has an even one for its command, and the next for the
/// TSO.
const FIRST_TICKET: Ticket = 3 << 62;

/// A get of the latest values waits this many ticks for its timestamp (rule 5).
const GET_TICKS_MAX: u64 = 4;

#[derive(Default)]
pub(in crate::store) struct Stamps {
    /// The requests in progress, by the ticket of their command.
    pending: BTreeMap<Ticket, Pending>,
    /// The questions of other stores that wait for the TSO, each with its store, by ticket.
    asked: BTreeMap<Ticket, (u64, TimeQuestion)>,
    started: u64,
}

impl Stamps {
    const fn new_ticket(&mut self) -> Ticket {
        self.started += 1;
        FIRST_TICKET + 2 * (self.started - 1)
    }
}

struct Pending {
    client: Ticket,
    /// Whether the sender's term confirms the command's region.
    has_sender: bool,
    /// The tick at which a get stops waiting for the TSO (rule 5).
    release_tick: Option<u64>,
    step: Step,
}

enum Step {
    /// The command waits for confirmed timestamps.
    Queued(Box<Request>),
    /// The get waits for the answer to this question to another store.
    Fetching(Box<Request>, TimeQuestion),
    /// A read runs at timestamps that the control region's leader of `term` has yet to confirm.
    Unconfirmed {
        time: TimeRange,
        term: u64,
        reply: Option<Box<Reply>>,
    },
    Running(TimeRange),
}

/// Whether the command can run at `time`. Otherwise the client has to learn of the newer shared state first.
fn fits(request: &Request, time: &TimeRange) -> bool {
    time.count == request.take_timestamps
        && request.under_version.is_none_or(|under| under >= time.shared_version)
}

/// Returns the request as its client would have sent it after receiving `time`.
fn stamp(mut request: Request, time: &TimeRange) -> Request {
    match &mut request.command {
        Some(Command::Get(get)) => get.at = time.first + u64::from(time.count) - 1,
        Some(Command::Run(run)) if run.writes => request.run_at = time.first,
        Some(Command::Run(run)) => run.start = time.first,
        _ => {}
    }
    Request {
        clock_offset_ms: time.clock_offset_ms,
        shared_version: request.shared_version.max(Some(time.shared_version)),
        fence_version: request.fence_version.map(|known| known.max(time.fence_version)),
        // An unconfirmed timestamp must not answer a new leader's challenge.
        time_token: 0,
        ..request
    }
}

/// Whether a client needs the snapshot of a read for this value: to find it expired, or to read its chunks.
fn needs_snapshot(value: &Value, time: &TimeRange) -> bool {
    value.meta != 0 || (1..=unix_ms(time.first + u64::from(time.count))).contains(&value.expires_at)
}

fn answer_of(time: TimeRange, reply: Reply, has_sender: bool) -> Answer {
    let result = match reply {
        Reply::Answer(Answer::Values(found))
            if has_sender && found.values.iter().any(|value| needs_snapshot(value, &time)) =>
        {
            return Answer::TimeRange(time);
        }
        Reply::Answer(Answer::Values(values)) => stamped::Result::Values(values),
        Reply::Answer(Answer::Ran(ran)) => stamped::Result::Ran(ran),
        Reply::Answer(refusal) => return refusal,
        // The rows are large, or not in memory.
        Reply::Read(_) => return Answer::TimeRange(time),
    };
    Answer::Stamped(Stamped { time: Some(time), result: Some(result) })
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Starts a request with [`Request::take_timestamps`].
    pub(in crate::store) fn call_stamped(
        &mut self,
        now: Now,
        client: Ticket,
        mut request: Request,
        out: &mut Outbox<V, I>,
    ) {
        let mut refuse = |why| out.replies.push((client, Reply::Answer(refused(why))));
        let only_reads = match &request.command {
            Some(Command::Get(_)) => true,
            Some(Command::Run(run)) => !run.writes || planted::is(Bug::WritesUseUnconfirmedTimestamps),
            _ => return refuse(Why::Invalid("this command takes no timestamps from the node".to_owned())),
        };

        // Only a get of the latest values is `ordered`. Any other begins a snapshot, and needs a round (rule 4).
        let is_latest = matches!(&request.command, Some(Command::Get(get)) if get.ordered);
        let begins_snapshot = matches!(&request.command, Some(Command::Get(_))) && !is_latest;
        let release_tick = is_latest.then_some(self.ticks + GET_TICKS_MAX);
        if let Some(sender) = &mut request.sender {
            let group = self.groups.get(&request.region);
            let confirms = group.zip(sender.region).is_some_and(|(group, term)| group.is_confirmed_by(term));
            if !confirms || (begins_snapshot && !planted::is(Bug::SendersConfirmSnapshots)) {
                sender.region = None;
            }
        }

        let leader =
            self.groups.get_mut(&control::REGION).and_then(|group| Some((group.serving_term()?, group)));
        let Some((term, leader)) = leader else { return self.fetch_timestamps(client, request, out) };

        let has_sender = request.sender.is_some_and(|sender| sender.region.is_some());
        let sender = request.sender.map(|sender| Sender { region: sender.control, ..sender });

        let count = request.take_timestamps;
        let region_version = leader.region().version;
        let early = only_reads.then(|| leader.unconfirmed_timestamps(count, now)).flatten();
        let ticket = self.stamps.new_ticket();

        let (step, question) = match early.filter(|time| fits(&request, time)) {
            Some(time) => {
                self.call_group(now, ticket, stamp(request, &time), out);
                (Step::Unconfirmed { time, term, reply: None }, Time { count: 0, above: time.first })
            }
            None => (Step::Queued(Box::new(request)), Time { count, above: 0 }),
        };
        self.stamps.pending.insert(ticket, Pending { client, has_sender, release_tick, step });

        let region = control::REGION;
        let command = Some(Command::Time(question));
        self.call_group(
            now,
            ticket + 1,
            Request { region, region_version, sender, command, ..Request::default() },
            out,
        );
    }

    /// Returns the gets that have waited too long for their timestamps (rule 5). Call it at each tick.
    pub(in crate::store) fn release_late_gets(&mut self, out: &mut Outbox<V, I>) {
        // A confirmation that is slow for another reason, such as a long link, would be as slow again.
        let is_log_stalled = self.log.ticks_in_flight() >= GET_TICKS_MAX;
        let is_late = |_: &Ticket, pending: &mut Pending| {
            let waits_for_log = match pending.step {
                Step::Queued(_) | Step::Fetching(..) => true,
                Step::Unconfirmed { .. } => is_log_stalled,
                Step::Running(_) => false,
            };
            waits_for_log && pending.release_tick.is_some_and(|tick| tick <= self.ticks)
        };
        for (_, Pending { client, .. }) in self.stamps.pending.extract_if(.., is_late) {
            out.replies.push((client, Reply::Answer(refused(Why::retry_after_ms(0)))));
        }
    }

    /// Handles the replies from position `from` on that have the store's own tickets.
    pub(in crate::store) fn advance_stamped(&mut self, now: Now, from: usize, out: &mut Outbox<V, I>) {
        let own = FIRST_TICKET..FIRST_TICKET + 2 * self.stamps.started;
        loop {
            let replies: Vec<_> =
                out.replies.extract_if(from.., |(ticket, _)| own.contains(ticket)).collect();
            if replies.is_empty() {
                return;
            }
            for (ticket, reply) in replies {
                self.on_own_reply(now, ticket, reply, out);
            }
        }
    }

    fn on_own_reply(&mut self, now: Now, ticket: Ticket, reply: Reply, out: &mut Outbox<V, I>) {
        if let Some((store, question)) = self.stamps.asked.remove(&ticket) {
            let time = if let Reply::Answer(Answer::TimeRange(time)) = reply { Some(time) } else { None };
            return self.answer_time_question(store, question, time);
        }

        let is_of_command = ticket.is_multiple_of(2);
        let ticket = ticket & !1;
        let Some(Pending { client, has_sender, release_tick, step }) = self.stamps.pending.remove(&ticket)
        else {
            return;
        };
        let current_term = self.groups.get(&control::REGION).and_then(|group| group.leader_term());
        let mut answer = |answer| out.replies.push((client, Reply::Answer(answer)));

        let step = match (step, reply) {
            (Step::Running(time), reply) => return answer(answer_of(time, reply, has_sender)),
            (Step::Unconfirmed { time, term, .. }, reply) if is_of_command => {
                planted::instead!(ReadsUseUnconfirmedTimestamps, answer(answer_of(time, reply, has_sender)));
                Step::Unconfirmed { time, term, reply: Some(Box::new(reply)) }
            }
            (Step::Unconfirmed { time, term, reply }, Reply::Answer(Answer::TimeRange(_)))
                if current_term == Some(term) =>
            {
                match reply {
                    Some(reply) => return answer(answer_of(time, *reply, has_sender)),
                    None => Step::Running(time),
                }
            }
            (Step::Queued(request), Reply::Answer(Answer::TimeRange(time))) => {
                if !fits(&request, &time) {
                    return answer(Answer::TimeRange(time));
                }
                self.call_group(now, ticket, stamp(*request, &time), out);
                Step::Running(time)
            }
            // The control region's refusal would mislead the client about the command's region.
            _ => return answer(refused(Why::retry_after_ms(0))),
        };

        self.stamps.pending.insert(ticket, Pending { client, has_sender, release_tick, step });
    }
}
