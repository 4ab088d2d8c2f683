//! Requests of a connection that go to a leader. They stay in the buffer until it is known how many of them ran there.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use super::Link;
use crate::cluster::forward::Forwarded;
use crate::server::exec::Server;

/// A pipeline that would break into batches shorter than this is faster as one transaction.
const BATCH_MIN: usize = 4;

/// Where requests go on behind a batch, and whether the leader declined the one there. Empty until its report has come.
type Resume = Rc<Cell<Option<(usize, bool)>>>;

/// See the module. Places are those in the buffer.
#[derive(Default)]
pub(super) struct Forwarding {
    /// The next batch, and where each of its requests begins.
    commands: Vec<Forwarded>,
    places: Vec<usize>,
    sent: Option<Resume>,
    /// The request at this place needs a transaction.
    declined: Option<usize>,
    /// The next request begins a transaction that those behind it join.
    shares_commit: bool,
}

/// What becomes of a request.
pub(super) enum Way {
    /// It is in the batch.
    Leader,
    /// It runs here, now.
    Here,
    /// It waits for the batch before it.
    Behind,
    /// The batch is given up: requests go on from this place.
    Back(usize),
}

impl Forwarding {
    /// Do requests wait to be sent?
    pub(super) const fn has_batch(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Is a batch under way, or its report not yet looked at?
    pub(super) const fn is_sent(&self) -> bool {
        self.sent.is_some()
    }

    /// Has its report still to come?
    pub(super) fn waits(&self) -> bool {
        self.sent.as_ref().is_some_and(|resume| resume.get().is_none())
    }

    /// Did a leader decline the request at this place?
    pub(super) fn is_declined(&self, at: usize) -> bool {
        self.declined == Some(at)
    }

    /// Decides about the request at the place `at`. `may_share` says whether it could share a commit with those from a place on.
    pub(super) fn way(
        &mut self,
        at: usize,
        command: Option<Forwarded>,
        may_share: impl Fn(usize) -> bool,
    ) -> Way {
        if std::mem::take(&mut self.shares_commit) || self.is_declined(at) {
            return if self.commands.is_empty() { Way::Here } else { Way::Behind };
        }
        match (command.filter(|command| command.goes_with(&self.commands)), self.places.first().copied()) {
            (Some(command), _) if command.fits(&self.commands) => {
                self.commands.push(command);
                self.places.push(at);
                Way::Leader
            }
            (_, None) => Way::Here,
            (None, Some(first)) if self.commands.len() < BATCH_MIN && may_share(first) => {
                *self = Self { shares_commit: true, declined: self.declined, ..Self::default() };
                Way::Back(first)
            }
            _ => Way::Behind,
        }
    }
}

impl Link<'_> {
    /// Sends the batch, if there is one. Its report is taken even if the connection ends meanwhile: others wait for its events.
    pub(super) fn send_batch(&mut self, server: &Server) {
        let Some(report) = server.forward(self.client, &self.forwarding.commands) else { return };
        let Forwarding { commands, places, .. } = std::mem::take(&mut self.forwarding);
        let resume = self.forwarding.sent.insert(Resume::default()).clone();
        let (shared, client, end, since) =
            (self.shared.clone(), self.client.clone(), self.taken, Instant::now());
        self.shared.spawn(async move {
            let report = report.await;
            let (done, is_declined) =
                shared.server.borrow_mut().take_report(&client, &commands, report, since.elapsed());
            resume.set(Some((places.get(done).copied().unwrap_or(end), is_declined)));
            client.borrow().wake.notify_one();
        });
    }

    /// Goes on behind the last request that its leader ran.
    pub(super) fn resume(&mut self) {
        self.forwarding.declined = None;
        if let Some((at, is_declined)) = self.forwarding.sent.take().and_then(|resume| resume.get()) {
            self.parser.clear();
            self.taken = at;
            self.drop_taken();
            self.forwarding.declined = is_declined.then_some(self.taken);
        }
    }
}
