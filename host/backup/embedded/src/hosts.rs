//! Finds out which host wrote which moments.
//!
//! A copy of a database can continue its chain, so the bases alone do not tell. Each change file names its
//! host, and the first file of that host's turn. A listing thus reads one file for each turn.

use nokv_db::{Result, Vfs};

use crate::catalog::Catalog;
use crate::files::{is_damage, read_ahead};
use crate::format::{Archive, ChangesName};

/// A listing reads past this many damaged files of a chain.
const DAMAGED_FILES_MAX: usize = 8;

/// A host, and the first moment that it has written.
type Turn = (String, u64);

impl<D: Vfs> Archive<D> {
    /// In the order of writing.
    pub(crate) fn turns(&self, catalog: &Catalog) -> Result<Vec<Turn>> {
        let bases = catalog.bases.iter().zip(&catalog.base_hosts);
        let mut turns = Vec::from_iter(bases.map(|(base, host)| (base.chain, base.unix_ms, host.clone())));

        // The files before the first base of their chain lead to no moment.
        let chains = catalog.changes.chunk_by(|(a, _), (b, _)| a.chain == b.chain).filter_map(|files| {
            let base = catalog.bases.iter().find(|base| base.chain == files[0].0.chain)?;
            Some((base, &files[files.partition_point(|(name, _)| name.number < base.first_changes)..]))
        });
        read_ahead(
            chains,
            |(_, files)| self.turns_in(files),
            |(base, _), found| {
                // Moments up to the base are listed under its own host.
                let dated = |(host, ms): Turn| (base.chain, ms.max(base.unix_ms + 1), host);
                found.map(|found| turns.extend(found.into_iter().map(dated)))
            },
        )?;

        turns.retain(|(_, _, host)| !host.is_empty());
        turns.sort_by_key(|(chain, ms, _)| (*chain, *ms));
        turns.dedup_by(|(_, _, later), (_, _, earlier)| later == earlier);
        Ok(turns.into_iter().map(|(_, ms, host)| (host, ms)).collect())
    }

    /// `files` are of one chain.
    fn turns_in(&self, mut files: &[(ChangesName, u64)]) -> Result<Vec<Turn>> {
        let mut turns = Vec::new();
        let mut damaged = 0;
        while let Some(((last, _), earlier)) = files.split_last()
            && damaged < DAMAGED_FILES_MAX
        {
            let header = match self.read_changes(*last) {
                // No moment of this file can be restored. A verification reports it.
                Err(error) if is_damage(&error) => {
                    damaged += 1;
                    files = earlier;
                    continue;
                }
                read => read?.0,
            };
            // Up to release 0.7, only the bases name a host.
            let Some(author) = header.author else { break };

            let first = earlier.partition_point(|(name, _)| name.number < author.first_file);
            turns.push((author.host, files[first].0.from_ms.saturating_add(1)));
            files = &files[..first];
        }
        turns.reverse();
        Ok(turns)
    }
}
