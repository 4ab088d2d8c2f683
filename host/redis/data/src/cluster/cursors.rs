//! On a cluster the position of each cursor is also stored as a note, so that any server can resume it.
//!
//! ```text
//! name := cursor u64 big-endian, (0, space u8 | 1, db u8, key)      note := position
//! ```

use crate::commands::Call;
use crate::cursors::Scope;
use crate::fail::Answer;

/// How long other servers know a cursor.
const KEPT_MS: u64 = 3_600_000;

fn name(scope: &Scope, cursor: u64) -> Vec<u8> {
    match scope {
        Scope::Keys { space } => [&cursor.to_be_bytes()[..], &[0, *space]].concat(),
        Scope::Elements { db, key } => [&cursor.to_be_bytes()[..], &[1, *db], key].concat(),
    }
}

impl Call<'_> {
    /// Keeps the position to which a call with the cursor `from` came; gives its cursor.
    pub(crate) fn hold_cursor(&self, scope: Scope, from: u64, position: Vec<u8>) -> Answer<u64> {
        let cursors = self.host.cursors()?;
        let Some(cluster) = self.keys.txn_ref().backend().clone().cluster() else {
            return Ok(cursors.hold(scope, from, position));
        };
        // Storing the note waits for the cluster, which only an attempt on a worker may do.
        self.keys.budget_ref().check_tentative(usize::MAX)?;
        let cursor = cursors.hold(scope.clone(), from, position.clone());
        // A cluster that takes no writes can still be scanned, through this server.
        if let Err(error) = cluster.keep_note(&name(&scope, cursor), &position, self.keys.now() + KEPT_MS) {
            tracing::debug!(%error, "other servers will not know a cursor");
        }
        Ok(cursor)
    }

    /// The call with the cursor `from` came to the end.
    pub(crate) fn end_cursor(&self, from: u64) -> Answer<()> {
        if from != 0 {
            self.host.cursors()?.end(from);
        }
        Ok(())
    }

    /// Where a cursor goes on: `None` at the start.
    pub(crate) fn resume_cursor(&self, scope: &Scope, cursor: u64) -> Answer<Option<Vec<u8>>> {
        if cursor == 0 {
            return Ok(None);
        }
        self.host.cursors()?.resume(scope, cursor).or_else(|unknown| {
            let Some(cluster) = self.keys.txn_ref().backend().clone().cluster() else { return Err(unknown) };
            cluster.note(&name(scope, cursor))?.map(Some).ok_or(unknown)
        })
    }
}
