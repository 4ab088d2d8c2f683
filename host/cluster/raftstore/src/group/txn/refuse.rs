//! Refuses a write in such a way that no other copy of it can commit.

use nokv_db::Result;
use nokv_percolator as rules;
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;

use crate::group::writes::evaluate::Evaluation;
use crate::group::{Group, StoreContext};
use crate::planted::{self, Bug};
use crate::refusal::{refusal_of, refused};

impl Group {
    /// Refuses a command with `why`. Returns `None` if it may have committed earlier: evaluating it then
    /// writes nothing new, and gives the stored outcome.
    pub(super) fn refuse_for_good(
        &mut self,
        command: &Command,
        why: Why,
        ctx: &StoreContext<'_>,
    ) -> Result<Option<Answer>> {
        let refusal = Ok(Some(refused(why)));
        let (start, primary) = match command {
            _ if planted::is(Bug::StaleRetriesLoseTheirOutcome) => return refusal,
            Command::Write(write) if !write.mutations.is_empty() => (write.start, &write.mutations[0].key),
            Command::Commit(commit) if commit.keys.contains(&commit.primary) => {
                (commit.start, &commit.primary)
            }
            Command::Run(run) if run.writes => (run.start, &run.key),
            _ => return refusal,
        };

        if start < self.applied.state().outcomes_from {
            return Ok(None);
        }

        // Roll the write back, so that no other copy of it can commit.
        self.gc.written = self.gc.written.max(Some(ctx.time_limit));
        let index = self.next_index();
        let overlay = &mut self.leader.overlay;
        let ops = self.proposals.ops();
        let rows = &mut Evaluation { overlay, data: ctx.data, ops, index, reply: Bytes::new() };
        match rules::rollback(rows, start, &[primary]) {
            Ok(()) => refusal,
            Err(rules::Refusal::Committed(_)) => Ok(None),
            Err(other) => refusal_of(other).map(Some),
        }
    }
}
