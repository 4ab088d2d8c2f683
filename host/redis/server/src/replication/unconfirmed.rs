//! Keeps a repaired, restored or copied master from replacing better data. A replica may have writes that
//! this database lacks, and a full sync would delete them.
//!
//! | the data was | this master refuses | until |
//! |---|---|---|
//! | repaired | every replica, because one with data may look empty | the operator confirms the data |
//! | restored or copied | a replica that has followed a stream, and needs a full sync | the same, or another replica is admitted |
//!
//! `REPLICAOF NO ONE` to a master confirms its data. A load of other data ends the doubt too. The mark of a
//! copy is a file, so that a copy starts on a full disk. It also ends when the server follows a master.

use std::path::PathBuf;

use super::Replication;
use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::rdb::save::sync_dir;
use crate::store::keyspace::Keyspace;
use crate::store::position::{self, Unconfirmed};

/// What the program that has opened the database knows about its directory.
#[derive(Debug, Default)]
pub struct Directory {
    /// A stored role applies even if another directory has written it: this one has moved, or replaces that.
    pub owns_role: bool,
    /// The file that marks a restored database on which no server has run.
    pub restored_file: Option<PathBuf>,
    /// The file that marks a copy whose data is not confirmed.
    pub copied_file: Option<PathBuf>,
}

impl Directory {
    /// At the first start after a restore, turns its file into the database's mark.
    pub(crate) fn note_restore(&self, keys: &mut Keyspace) -> Answer<()> {
        let Some(file) = &self.restored_file else { return Ok(()) };
        let backend = keys.txn().backend();
        if position::unconfirmed(&**backend)?.is_none() {
            position::set_unconfirmed(backend, Some(Unconfirmed::Restored))?;
        }
        // ORDER: the mark is durable before the file goes.
        backend.sync()?;
        std::fs::remove_file(file)
            .and_then(|()| sync_dir(file.parent()))
            .map_err(|error| Fail::text(format!("ERR cannot delete {}: {error}", file.display())))
    }
}

/// Fails if the replica that calls must not get this master's data. `has_stream` says that it has followed a
/// stream that this master cannot continue.
pub(super) fn admit(call: &mut Call<'_>, has_stream: bool) -> Answer<()> {
    let what = match position::unconfirmed(&**call.keys.txn().backend())? {
        None if call.state.replication.copied_file.is_none() => return Ok(()),
        None | Some(Unconfirmed::Restored) if !has_stream => return confirm(call),
        None => "copied",
        Some(Unconfirmed::Restored) => "restored",
        Some(Unconfirmed::Repaired) => "repaired",
    };
    let refusal = format!(
        "this master was {what}, and may lack writes that the replica has: make the replica the master, or send \
         REPLICAOF NO ONE to this master to replace the replica's data"
    );
    tracing::warn!("a replica is refused: {refusal}");
    // Replicas try again after this code, and fall back to `SYNC` after others.
    Err(Fail::text(format!("NOMASTERLINK {refusal}")))
}

/// Makes this master's data what its replicas get.
pub(crate) fn confirm(call: &mut Call<'_>) -> Answer<()> {
    call.state.replication.confirm_copy();
    let backend = call.keys.txn().backend();
    if position::unconfirmed(&**backend)?.is_some() {
        position::set_unconfirmed(backend, None)?;
    }
    Ok(())
}

impl Replication {
    /// Ends the doubt about a copy. If its file stays, the next start has that doubt again.
    pub(crate) fn confirm_copy(&mut self) {
        if let Some(file) = self.copied_file.take()
            && let Err(error) = std::fs::remove_file(&file).and_then(|()| sync_dir(file.parent()))
        {
            tracing::warn!(%error, "cannot delete {}, so the next start may refuse replicas", file.display());
        }
    }
}
