//! Who may continue a history. The first row that applies decides.
//!
//! | this server | does |
//! |---|---|
//! | is a replica without its master's data, at an unused address | waits: its master may have the same settings |
//! | was the last to write there, or nobody has | takes it |
//! | is a master, and was just promoted or is followed by the writer | succeeds the writer |
//! | is unrelated to that database, is no heir, or has seen another writer at work | begins a separate history |
//! | has seen the history stay quiet | takes it |
//! | otherwise | watches it |
//!
//! Silence does not show that a writer is gone: it may be restarting. So only an *heir* acts on it, a server
//! that is known to have all the writer's data. A copy is no heir, until it has followed the writer as a replica
//! and was promoted. A replica of the writer is none either: it stands by instead of beginning a history.

/// How a server relates to the last writer of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastWriter {
    Nobody,
    /// Nothing was stored after what this server has stored.
    Itself,
    /// A replica of this server.
    Follower,
    /// A master that this server follows, or has changed roles with.
    Partner,
    /// Any other copy of the data.
    Copy,
    Stranger,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Master,
    /// A master that was a replica in this process, and has not had the address since.
    Promoted,
    /// The same on a copied directory. It may have been detached for a test, so it displaces no live master.
    PromotedCopy,
    Replica,
    EmptyReplica,
}

/// What a server has seen of another writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    Unknown,
    Quiet,
    Live,
}

/// Why a server does not write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// For its first sync.
    ForData,
    /// It stands by.
    ForPromotion,
    /// Until nothing has been stored for a while.
    ForQuiet,
    /// Until the server runs, and knows its replication ids.
    ForStart,
    /// For a moment, in which this server may begin to follow the writer, or the writer this server.
    ForRoles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Take,
    /// Take it also from a live writer.
    Succeed,
    /// Begin a separate history.
    Fork,
    Wait(Wait),
}

pub(super) const fn decide(role: Role, last: LastWriter, is_heir: bool, activity: Activity) -> Verdict {
    use LastWriter::{Follower, Itself, Nobody, Partner, Stranger};
    use Role::{EmptyReplica, Master, Promoted, PromotedCopy, Replica};

    match (role, last, activity) {
        (EmptyReplica, Nobody, _) => Verdict::Wait(Wait::ForData),
        (_, Nobody | Itself, _) => Verdict::Take,
        (Promoted, Partner, _) | (Master | Promoted | PromotedCopy, Follower, _) => Verdict::Succeed,
        (Replica | EmptyReplica, Partner, _) | (_, Stranger, _) => Verdict::Fork,
        _ if !is_heir && !matches!((role, last), (PromotedCopy, Partner)) => Verdict::Fork,
        (_, _, Activity::Live) => Verdict::Fork,
        (_, _, Activity::Quiet) => Verdict::Take,
        (_, _, Activity::Unknown) => Verdict::Wait(Wait::ForQuiet),
    }
}
