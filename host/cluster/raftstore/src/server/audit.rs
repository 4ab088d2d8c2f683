//! The audit records of native commands.

use std::time::{Duration, Instant};

use nokv_net::Caller;
use nokv_net::internal::audit::{Actor, Outcome, word};
use nokv_proto::RESTORE_MARK;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Prewrite, Purpose, Refusal, Scan, Write};

use crate::group::Reply;

/// Returns the name of a command.
#[deny(clippy::wildcard_enum_match_arm, reason = "every new command needs a name")]
fn name(command: &Command) -> &'static str {
    match command {
        Command::Get(_) => "get",
        Command::Scan(_) => "scan",
        Command::Changes(_) => "changes",
        Command::Write(_) => "write",
        Command::Prewrite(_) => "prewrite",
        Command::Commit(_) => "commit",
        Command::Rollback(_) => "rollback",
        Command::CheckTxn(_) => "check-txn",
        Command::Run(_) => "run",
        Command::LeaseRanges(_) => "lease-ranges",
        Command::DeferPushes(_) => "defer-pushes",
        Command::Poll(_) => "poll",
        Command::AwaitChange(_) => "await-change",
        Command::CountKeys(_) => "count-keys",
        Command::CountCopies(_) => "count-copies",
        Command::PrepareFlush(_) => "prepare-flush",
        Command::Time(_) => "time",
        Command::Ids(_) => "ids",
        Command::Post(_) => "post",
        Command::Listen(_) => "listen",
        Command::Hold(hold) => match hold.purpose() {
            Purpose::Unnamed => "hold",
            Purpose::Backup => "backup",
            Purpose::Restore => "restore",
            Purpose::AbandonRestore => "abandon-restore",
            Purpose::Export => "export",
            Purpose::Import => "import",
            Purpose::Feed => "feed",
        },
        Command::Announce(_) => "announce",
        Command::Crossing(_) => "crossing",
        Command::Locate(_) => "locate",
        Command::Overview(_) => "overview",
        Command::SplitAt(_) => "split",
        Command::MoveReplica(_) => "move-replica",
        Command::MoveLeader(_) => "move-leader",
        Command::SetStore(_) => "set-store",
        Command::Merge(_) => "merge",
        Command::Configure(_) => "configure",
        Command::NewStoreId(_) => "new-store-id",
        Command::Status(_) => "status",
        Command::Init(_) => "init",
        Command::Form(_) => "form",
        Command::Enlist(_) => "enlist",
        Command::Erase(_) => "erase",
    }
}

/// Returns whether a scan reads values from the start of a key space, as backups and exports do.
fn is_bulk_read(scan: &Scan) -> bool {
    // Up to 200 are the column families, then the Redis keys. Gateways scan the later spaces all the time.
    matches!(scan.start[..], [] | [0..=201])
        && !(scan.keys_only || scan.reverse)
        && (scan.locks_of, scan.sample_seed) == (0, 0)
}

/// Rate-limits the audit records of reads that a copy of the data repeats all the time: paged scans and the
/// change feed. One stream records each kind at most once in [`Recorded::INTERVAL`].
#[derive(Default)]
pub(super) struct Recorded {
    paged_scan: Option<Instant>,
    feed: Option<Instant>,
}

impl Recorded {
    const INTERVAL: Duration = Duration::from_secs(600);

    fn is_due(last: &mut Option<Instant>) -> bool {
        last.is_none_or(|at| at.elapsed() >= Self::INTERVAL).then(|| *last = Some(Instant::now())).is_some()
    }

    /// Records such a read when it arrives, because it gets no second record if it must be repeated.
    pub(super) fn note(&mut self, actor: &Actor, command: &Command) {
        let action = match command {
            Command::Scan(scan)
                if scan.limit > 1 && is_bulk_read(scan) && Self::is_due(&mut self.paged_scan) =>
            {
                "scan in pages from the start of a key space"
            }
            Command::Changes(_) if Self::is_due(&mut self.feed) => "read the change feed",
            _ => return,
        };
        actor.ran(action, Outcome::Started);
    }
}

/// Returns the arguments to record; `None` if the command is only recorded when it is denied.
fn arguments(caller: &Caller, command: &Command) -> Option<String> {
    // The gateway in a node records its flushes itself, with the Redis user.
    let is_client = !matches!(caller, Caller::Store);
    Some(match command {
        Command::Scan(scan) if is_bulk_read(scan) && scan.limit == 0 => {
            format!("from the start of key space {}", scan.start.first().unwrap_or(&0))
        }
        Command::Hold(hold) if hold.purpose() != Purpose::Unnamed => String::new(),
        Command::Write(Write { mutations, .. }) | Command::Prewrite(Prewrite { mutations, .. })
            if mutations.iter().any(|mutation| mutation.key == RESTORE_MARK) =>
        {
            "the marker of a restore".to_owned()
        }
        Command::PrepareFlush(flush) if is_client => format!("spaces {:#x}", flush.spaces),
        // The log names no key.
        Command::SplitAt(_) => String::new(),
        Command::Merge(merge) => format!("region {}", merge.region),
        Command::MoveReplica(to) => {
            format!("region {} from node {} to node {}", to.region, to.from_store, to.to_store)
        }
        Command::MoveLeader(to) => format!("region {} to node {}", to.region, to.to_store),
        Command::SetStore(set) => format!("{} {}", set.store, set.state().as_str_name()),
        Command::Configure(set) => {
            let value = set.value.map_or_else(|| "default".to_owned(), |value| value.to_string());
            format!("{} {value}", word(set.name.as_bytes()))
        }
        Command::NewStoreId(_) => String::new(),
        Command::Init(init) => format!("cluster {} with {} nodes", init.cluster, init.stores.len()),
        Command::Form(form) if form.founder != 0 => format!("founder {}", form.founder),
        Command::Enlist(enlist) if enlist.id != 0 => format!("node {}", enlist.id),
        // An erasure begins with an empty request, and then polls.
        Command::Erase(erase) if erase.up_to == 0 => "begin".to_owned(),
        Command::Erase(erase) if !erase.collected.is_empty() => format!("up to {}", erase.up_to),
        _ => return None,
    })
}

/// Records that the caller lacks a right for `command`.
pub(super) fn denied(actor: &Actor, command: &Command, lack: &str) {
    actor.denied(name(command), lack);
}

/// An administrative command that awaits its reply. If it is dropped without one, the outcome is recorded as
/// unknown.
pub(super) struct Audited {
    actor: Actor,
    action: String,
    is_answered: bool,
}

impl Audited {
    /// Starts the audit record of `command`. Returns `None` for a command that needs no record.
    pub fn of(actor: &Actor, caller: &Caller, command: &Command) -> Option<Box<Self>> {
        let arguments = arguments(caller, command)?;
        let action = format!("{} {arguments}", name(command)).trim_end().to_owned();
        Some(Box::new(Self { actor: actor.clone(), action, is_answered: false }))
    }

    /// Records the result, unless the reply only sends the client to another replica or asks it to retry.
    pub fn answered(&mut self, reply: &Reply) {
        self.is_answered = true;
        let why = match reply {
            Reply::Answer(Answer::Refusal(Refusal { why: Some(why) })) => why,
            Reply::Answer(Answer::EraseProgress(progress)) if !progress.error.is_empty() => {
                return self.actor.ran(&self.action, Outcome::Failed(&progress.error));
            }
            Reply::Answer(Answer::EraseProgress(progress))
                if !progress.is_done && !self.action.ends_with("begin") =>
            {
                return;
            }
            Reply::Read(_) | Reply::Answer(Answer::Held(_)) => {
                return self.actor.ran(&self.action, Outcome::Started);
            }
            Reply::Answer(_) => return self.actor.ran(&self.action, Outcome::Ok),
        };

        let outcome = match why {
            Why::NotLeader(_)
            | Why::RegionChanged(_)
            | Why::UnknownRegion(_)
            | Why::Busy(_)
            | Why::StaleTime(_)
            | Why::TimeAhead(_) => return,
            Why::UnknownOutcome(_) | Why::Deadline(_) => Outcome::Unknown("no result in time"),
            Why::Failed(what) => Outcome::Unknown(what),
            Why::Invalid(what) | Why::Denied(what) => Outcome::Failed(what),
            Why::OtherCluster(_) => Outcome::Failed("the node is not in this cluster"),
            _ => Outcome::Failed("the node refused it"),
        };
        self.actor.ran(&self.action, outcome);
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        if !self.is_answered {
            self.actor.ran(&self.action, Outcome::Unknown("the node did not answer"));
        }
    }
}
