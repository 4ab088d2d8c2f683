//! A region's leader fetches the timestamps of a get from the store that leads the control region. That one
//! round trip also confirms both leaders. Decision 56 has the safety argument.
//!
//! ```text
//! question   count, the asking store's term in the control region
//! answer     timestamps, the answering store's term in the get's region
//! ```
//! 1. A question is made after its get has arrived, and serves no other get. Ids start anew after a restart,
//!    so an answer must also have the question's term: a replica never leads a term twice.
//! 2. The answering store reads its term after it has issued the timestamps, so the get is a snapshot.
//! 3. Nothing is sent twice. After a loss the get returns to its client, which asks the TSO itself.

use nokv_db::{MemIndex, Vfs};
use nokv_proto::features::Feature;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{PeerTerm, Request, Sender, Time, TimeAnswer, TimeQuestion, TimeRange};

use super::{GET_TICKS_MAX, Pending, Step, fits, stamp};
use crate::group::{Now, Reply, Ticket, control};
use crate::planted::{self, Bug};
use crate::refusal::refused;
use crate::store::{Outbox, Store};

/// At most this many questions wait for the TSO. No client's quota covers them here.
const ASKED_MAX: usize = 4096;

fn try_again() -> Reply {
    Reply::Answer(refused(Why::retry_after_ms(0)))
}

/// A sender that confirms the leader of the request's region.
fn sender_of(term: PeerTerm) -> Sender {
    Sender { region: Some(term), ..Sender::default() }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Starts a request with [`Request::take_timestamps`] at a store that does not have the TSO.
    pub(super) fn fetch_timestamps(&mut self, client: Ticket, request: Request, out: &mut Outbox<V, I>) {
        let may_fetch = matches!(request.command, Some(Command::Get(_)))
            && Feature::FetchedTimestamps.is_in(self.cluster_version);
        let group = self.groups.get(&request.region).filter(|_| may_fetch);
        let Some(term) = group.and_then(|group| group.leader_term()) else {
            return out.replies.push((client, try_again()));
        };
        let Some(store) = self.reports.control_store().filter(|store| *store != self.options.id) else {
            return out.replies.push((client, try_again()));
        };

        let id = self.stamps.new_ticket();
        let control = self.confirming_term(control::REGION);
        let question =
            TimeQuestion { id, region: request.region, term, count: request.take_timestamps, control };
        self.contacts.outgoing.to(store).time_questions.push(question);

        let release_tick = Some(self.ticks + GET_TICKS_MAX);
        let step = Step::Fetching(Box::new(request), question);
        self.stamps.pending.insert(id, Pending { client, has_sender: false, release_tick, step });
    }

    /// Passes the question of another store to the TSO.
    pub(in crate::store) fn on_time_question(
        &mut self,
        now: Now,
        store: u64,
        question: TimeQuestion,
        out: &mut Outbox<V, I>,
    ) {
        let has_room = self.stamps.asked.len() < ASKED_MAX;
        let Some(leader) = self.groups.get(&control::REGION).filter(|group| has_room && group.serves())
        else {
            return self.answer_time_question(store, question, None);
        };
        let request = Request {
            region: control::REGION,
            region_version: leader.region().version,
            sender: question.control.map(sender_of),
            command: Some(Command::Time(Time { count: question.count, above: 0 })),
            ..Request::default()
        };

        let ticket = self.stamps.new_ticket();
        self.stamps.asked.insert(ticket, (store, question));
        self.call_group(now, ticket, request, out);
    }

    pub(super) fn answer_time_question(
        &mut self,
        store: u64,
        question: TimeQuestion,
        time: Option<TimeRange>,
    ) {
        // ORDER: after the timestamps are issued (rule 2).
        let confirmation = self.confirming_term(question.region);
        let answer = TimeAnswer { question: Some(question), time, confirmation };
        self.contacts.outgoing.to(store).time_answers.push(answer);
    }

    /// Runs the get that has waited for `answer`.
    pub(in crate::store) fn on_time_answer(&mut self, now: Now, answer: TimeAnswer, out: &mut Outbox<V, I>) {
        let Some(question) = answer.question else { return };
        let is_answered = |_: &Ticket, pending: &mut Pending| {
            matches!(pending.step, Step::Fetching(_, asked)
                if asked == question || planted::is(Bug::EarlierTimeAnswersCount))
        };
        let answered = self.stamps.pending.extract_if(question.id..=question.id, is_answered).next();
        let Some((ticket, Pending { client, step: Step::Fetching(request, _), .. })) = answered else {
            return;
        };

        let Some(time) = answer.time else { return out.replies.push((client, try_again())) };
        if !fits(&request, &time) {
            return out.replies.push((client, Reply::Answer(Answer::TimeRange(time))));
        }

        // The terms that came with the get are older than its timestamp, so they are replaced.
        let request = Request { sender: answer.confirmation.map(sender_of), ..stamp(*request, &time) };
        let pending = Pending { client, has_sender: false, release_tick: None, step: Step::Running(time) };
        self.stamps.pending.insert(ticket, pending);
        self.call_group(now, ticket, request, out);
    }

    /// Returns the term of this store's replica of `region`, for its leader. Like the answer to a ReadIndex
    /// question, that tells a hibernating follower of the read.
    fn confirming_term(&mut self, region: u64) -> Option<PeerTerm> {
        if self.run_queue.idle().contains_key(&region) {
            self.run_queue.note_read(region, self.ticks);
        }
        self.groups.get(&region).map(|group| group.peer_term())
    }
}
