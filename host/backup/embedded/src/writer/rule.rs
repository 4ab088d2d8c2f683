//! Who may write to an address. The first row that applies decides.
//!
//! | this server | does |
//! |---|---|
//! | is a replica without its master's data, at an unused address | waits: its master may have the same settings |
//! | was the last to write there, or nobody has | takes it |
//! | is a master, and was just promoted or is followed by the writer | succeeds the writer |
//! | is a replica, and the address belongs to a master | stands by |
//! | is unrelated to the databases that were backed up there | never takes it |
//! | is no heir, or has seen another writer at work | waits for the operator |
//! | has seen the address stay quiet | takes it |
//! | otherwise | watches it |
//!
//! Silence does not show that a writer is gone: it may be restarting. So only an *heir* acts on it, a server
//! that is known to have all the writer's data, or that the operator has named. A copy is no heir, until it
//! has followed the writer as a replica and was promoted.

/// How a server relates to the last writer of an address.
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
    /// The address is that of another server, which may still need it.
    ForOperator,
    /// The address is that of another database.
    ForAnotherAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Take,
    /// Take it also from a live writer.
    Succeed,
    Wait(Wait),
}

pub(super) const fn decide(role: Role, last: LastWriter, is_heir: bool, activity: Activity) -> Verdict {
    use LastWriter::{Follower, Itself, Nobody, Partner, Stranger};
    use Role::{EmptyReplica, Master, Promoted, PromotedCopy, Replica};

    match (role, last, activity) {
        (EmptyReplica, Nobody, _) => Verdict::Wait(Wait::ForData),
        (_, Nobody | Itself, _) => Verdict::Take,
        (Promoted, Partner, _) | (Master | Promoted | PromotedCopy, Follower, _) => Verdict::Succeed,
        // Until it has synced, a replica cannot tell its master from a stranger.
        (Replica, Partner, _) | (EmptyReplica, Partner | Stranger, _) => Verdict::Wait(Wait::ForPromotion),
        (_, Stranger, _) => Verdict::Wait(Wait::ForAnotherAddress),
        _ if !is_heir && !matches!((role, last), (PromotedCopy, Partner)) => Verdict::Wait(Wait::ForOperator),
        (_, _, Activity::Live) => Verdict::Wait(Wait::ForOperator),
        (_, _, Activity::Quiet) => Verdict::Take,
        (_, _, Activity::Unknown) => Verdict::Wait(Wait::ForQuiet),
    }
}
