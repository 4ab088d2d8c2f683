//! Builds the error responses for rejected commands.

use nokv_db::Error;
use nokv_percolator::Refusal;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Conflict};

/// Wraps a rejection reason in a response.
pub fn refused(why: Why) -> Answer {
    Answer::Refusal(v1::Refusal { why: Some(why) })
}

/// Converts a stored lock to the form that is reported to a blocked client.
pub fn lock_of(key: &[u8], lock: &nokv_percolator::Lock) -> v1::Lock {
    v1::Lock {
        key: key.to_vec().into(),
        primary: lock.primary.clone().into(),
        start: lock.start,
        ttl_ms: lock.ttl_ms,
    }
}

/// Converts a rejection by the transaction protocol to a response.
///
/// # Errors
/// Returns the engine's error if the rejection was a failed storage read, which is fatal to the store.
pub fn refusal_of(refusal: Refusal<Error>) -> Result<Answer, Error> {
    Ok(refused(match refusal {
        Refusal::Locked { key, lock } => Why::Locked(lock_of(&key, &lock)),
        Refusal::Conflict { key, version } => Why::Conflict(Conflict { key: key.into(), version }),
        Refusal::RolledBack => Why::RolledBack(true),
        Refusal::Committed(at) => Why::Committed(at),
        Refusal::CommitTooLow(at) => Why::CommitTooLow(at),
        Refusal::Invalid(what) => Why::Invalid(what.to_owned()),
        Refusal::Store(error) => return Err(error),
    }))
}
