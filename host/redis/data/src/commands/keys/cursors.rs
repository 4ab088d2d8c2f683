//! Resolves a `SCAN` cursor to its position: from the server's cache, from a record in the cluster, or by a
//! search.
//!
//! A search hashes the names in order until one has the cursor, at most [`SEARCHED_MAX`] for each call. If
//! none has, the name was deleted, and the scan starts over: Redis lets a scan repeat elements, but not skip
//! any.
//!
//! On a cluster each position is also stored as a note (a small non-transactional record), so that a client
//! can change gateways without a search.
//!
//! ```text
//! name := cursor u64 big-endian, (2, space u8 | 1, db u8, key)      note := position
//! ```
//! Tag 0 is retired: its position was the last key that had been returned.

use crate::commands::Call;
use crate::cursors::{CURSORS, Scope};
use crate::fail::Answer;
use crate::store::backend::Cursor;
use crate::store::keyspace::{Keyspace, part_of};

/// How long the cluster keeps a cursor's position.
const KEPT_MS: u64 = 3_600_000;
/// Maximum names that one call searches.
const SEARCHED_MAX: usize = if cfg!(test) { 500 } else { 100_000 };

/// Returns the name of the note that stores a cursor's position.
fn name(scope: &Scope, cursor: u64) -> Vec<u8> {
    match scope {
        Scope::Keys { space } => [&cursor.to_be_bytes()[..], &[2, *space]].concat(),
        Scope::Elements { db, key } => [&cursor.to_be_bytes()[..], &[1, *db], key].concat(),
    }
}

impl Call<'_> {
    /// Saves the position reached by a call with cursor `from`. Returns the new cursor.
    pub(crate) fn hold_cursor(&self, scope: Scope, from: u64, position: Vec<u8>) -> Answer<u64> {
        let cursors = self.host.cursors()?;
        if !self.keys.is_shared() {
            return Ok(cursors.hold(scope, from, position));
        }

        // Storing the position waits for the cluster, so a tentative attempt stops here and reruns on a
        // worker.
        self.keys.budget_ref().check_tentative(usize::MAX)?;

        let cursor = cursors.hold(scope.clone(), from, position.clone());

        // Only log a failure, so that `SCAN` still works on a cluster that rejects writes.
        if let Err(error) = self.keys.store_note(&name(&scope, cursor), &position, self.keys.now() + KEPT_MS)
        {
            tracing::debug!(%error, "other servers will have to search for a cursor");
        }
        Ok(cursor)
    }

    /// Marks cursor `from` as consumed after its scan has finished.
    pub(crate) fn end_cursor(&self, from: u64) -> Answer<()> {
        if from != 0 {
            self.host.cursors()?.end(from);
        }
        Ok(())
    }

    /// The name at which a cursor resumes. `None` while the search for it is unfinished: the reply is then
    /// the same cursor and no elements. `walk` opens the scope at a name.
    pub(crate) fn resume_cursor(
        &mut self,
        scope: &Scope,
        cursor: u64,
        walk: impl FnOnce(&mut Keyspace, &[u8]) -> nokv_core::Result<Box<dyn Cursor>>,
    ) -> Answer<Option<Vec<u8>>> {
        if !CURSORS.contains(&cursor) {
            return Ok(Some(Vec::new()));
        }

        let cursors = self.host.cursors()?;
        if let Some(position) = cursors.position(scope, cursor) {
            return Ok(Some(position));
        }
        if let Some(position) = self.keys.read_note(&name(scope, cursor))? {
            return Ok(Some(position));
        }

        // No position is stored, so search for the name that has this cursor.
        let mut names = walk(self.keys, &cursors.paused_search(scope, cursor).unwrap_or_default())?;
        let cursor_of = scope.cursor_of();
        let mut searched = 0;
        while names.advance()? {
            let name = if matches!(scope, Scope::Keys { .. }) { names.key() } else { part_of(names.key()) };
            if cursor_of(name) == cursor {
                cursors.hold(scope.clone(), 0, name.to_vec());
                return Ok(Some(name.to_vec()));
            }
            if searched == SEARCHED_MAX {
                cursors.pause_search(scope, cursor, name.to_vec());
                return Ok(None);
            }
            searched += 1;
        }

        // That name was deleted, so the scan starts over.
        Ok(Some(Vec::new()))
    }
}
