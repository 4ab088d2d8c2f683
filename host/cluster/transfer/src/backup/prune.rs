//! Removes the backups and changes that no moment of the retention period needs.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. verify the full backup that stays; if it is damaged, choose an older one | unchanged |
//! | b. remove the manifests before it, newest first, each durably | whole backups, and files that the next prune removes |
//! | c. remove their tables, and the segments before its first | fewer of those files |

use nokv_backup_embedded::files::{list, remove};
use nokv_backup_embedded::plan::Pruned;
use nokv_core::vfs::{Vfs, join};

use crate::backup::manifest::number_of;
use crate::backup::segment::Name;
use crate::{Backups, Progress, Result, lock, sync_dir};

impl<V: Vfs> Backups<V> {
    /// Removes what is not needed to restore any moment from the wall time `cutoff_ms` on. A follower can run
    /// meanwhile, but a backup cannot.
    #[doc(hidden)]
    pub fn prune(&self, cutoff_ms: u64, is_dry_run: bool, progress: Progress<'_>) -> Result<Pruned> {
        let _lock = (!is_dry_run).then(|| lock(&self.fs, &self.dir)).transpose()?;
        let mut catalog = self.catalog()?;
        let old = catalog.backups.iter().flatten().take_while(|backup| backup.unix_ms() <= cutoff_ms);
        let cutoff = old.last().map_or(0, |backup| backup.timestamp);

        let (index, kept) = loop {
            let kept = catalog
                .plan
                .first_kept(cutoff)
                .and_then(|index| Some((index, catalog.backups[index].clone()?)));
            let Some((index, backup)) = kept else { return Ok(Pruned::default()) };
            // Older backups go only once the one that replaces them is known to be readable.
            match (index > 0).then(|| self.verify_content(&backup, progress)) {
                Some(Err(error)) => {
                    tracing::warn!(%error, "a full backup cannot be read, so older ones are kept");
                    catalog.note(error)?;
                }
                _ => break (index, backup.number),
            }
        };

        let mut files = list(&self.fs, &self.dir)?;
        let mut segments = list(&self.fs, &self.changes_dir())?;
        files.retain(|file| number_of(&file.name).is_some_and(|number| number < kept));
        // Manifests go first, the newest first, so that a crash leaves only complete backups.
        files.sort_by_key(|file| {
            (!file.name.ends_with(".manifest"), std::cmp::Reverse(number_of(&file.name)))
        });
        let first = catalog.plan.bases[index].first_changes;
        segments.retain(|file| Name::parse(&file.name).is_some_and(|name| Some(name.number) < first));

        let mut pruned = Pruned { bases: index as u64, ..Pruned::default() };
        for (dir, files) in [(&self.dir, files), (&self.changes_dir(), segments)] {
            pruned.files += files.len() as u64;
            pruned.bytes += files.iter().map(|file| file.size).sum::<u64>();
            if is_dry_run {
                continue;
            }
            for (done, file) in (1..).zip(&files) {
                progress(done);
                remove(&self.fs, &join(dir, &file.name))?;
                if file.name.ends_with(".manifest") {
                    // ORDER: no backup outlasts the files that it needs.
                    sync_dir(&self.fs, dir)?;
                }
            }
        }
        Ok(pruned)
    }
}
