//! Resolves a `SCAN` cursor to its position: from the server's cache, or by a search.
//!
//! A search hashes the names in order until one has the cursor, at most [`SEARCHED_MAX`] for each call. If
//! none has, the name was deleted, and the scan starts over: Redis lets a scan repeat elements, but not skip
//! any.
//!
//! A gateway first asks its peers for a cursor that it does not know, so a client can change gateways without
//! a search. It does so ahead of a command that names the cursor. A script shows its cursor only as it runs, so
//! its attempt fails as after a conflict, and the gateway asks before the next one: see [`UnknownCursor`].

use crate::commands::Call;
use crate::cursors::{CURSORS, Scope, UnknownCursor};
use crate::fail::Answer;
use crate::store::backend::Cursor;
use crate::store::keyspace::{Keyspace, part_of};

/// Maximum names that one call searches.
const SEARCHED_MAX: usize = if cfg!(test) { 500 } else { 100_000 };

impl Call<'_> {
    /// Saves the position reached by a call with cursor `from`. Returns the new cursor.
    pub(crate) fn hold_cursor(&self, scope: Scope, from: u64, position: Vec<u8>) -> Answer<u64> {
        Ok(self.host.cursors()?.hold(scope, from, position))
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

        // No position is known, so search for the name that has this cursor.
        let mut names = walk(self.keys, &cursors.paused_search(scope, cursor).unwrap_or_default())?;
        if self.keys.unknown_cursor != UnknownCursor::Search && !cursors.knows(cursor) {
            self.keys.unknown_cursor = UnknownCursor::Asked(cursor);
            return Err(nokv_core::Error::Conflict.into());
        }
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
