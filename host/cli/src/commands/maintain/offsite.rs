//! `nokv checkpoint s3://...` and `nokv restore`: an embedded database on an object store, and back.

use std::fs;
use std::path::{Path, PathBuf};

use nokv_archive::checkpoint;
use nokv_db::Error;
use serde_json::json;

use crate::output::meter::Meter;
use crate::output::progress::{Progress, Unit};
use crate::session::Session;
use crate::store::location::{Location, location_failure, open_location};
use crate::store::{Access, Backend, Failure, Result, Store};

fn failure(location: &Location, address: &str, error: &Error) -> Failure {
    location_failure(location, error).unwrap_or_else(|| match error {
        Error::InvalidArgument(what) => Failure::new(what, address, ""),
        error if error.is_corrupt() => Failure::new(error.to_string(), address, "use another checkpoint"),
        error => Failure::new(error.to_string(), address, "fix the cause, then run the command again"),
    })
}

impl<B: Backend> Session<'_, B> {
    /// Creates a checkpoint beside the database, where hard links make it cheap, uploads it, and deletes it.
    pub(crate) fn upload_checkpoint(&mut self, dir: &Path, to: &Path) -> Result<()> {
        let address = crate::store::db::text_of(to)?;
        let location = open_location(address, None)?;
        let fail = |error| failure(&location, address, &error);
        checkpoint::check_unused(&location, address).map_err(fail)?;

        // The open database keeps other runs away from the temporary directory.
        let store = self.open(dir, Access::Write)?;
        let unusable = |path: &Path, error: std::io::Error| {
            let next = "create a checkpoint in another directory, and upload that one";
            Failure::new(
                format!("cannot use a temporary directory ({error})"),
                path.display().to_string(),
                next,
            )
        };
        let mut temporary = fs::canonicalize(dir).map_err(|error| unusable(dir, error))?.into_os_string();
        temporary.push(".nokv-upload");
        let temporary = PathBuf::from(temporary);
        let remove = || fs::remove_dir_all(&temporary).map_err(|error| unusable(&temporary, error));
        // An interrupted run may have left the directory behind.
        if temporary.exists() {
            remove()?;
        }

        nokv_vfs_std::owner_only::dir().create(&temporary).map_err(|error| unusable(&temporary, error))?;

        let made = store.checkpoint(&temporary, &Progress::on_stderr("checkpoint", Unit::Bytes));
        let uploaded = made.and_then(|summary| {
            let mut meter = Meter::new("uploaded", Unit::Bytes);
            let progress = &mut |done, total| meter.at(done, Some(total));
            let from = (&nokv_db::StdFs::new(), crate::store::db::text_of(&temporary)?);
            let sent = checkpoint::upload(from, (&location, address), progress).map_err(fail)?;
            Ok(json!({"to": address, "seq": summary["seq"], "bytes": meter.finish(), "transferred_bytes": sent}))
        });

        // Clean up even after a failed upload, whose error takes precedence.
        let removed = remove();
        let closed = store.close();
        let summary = uploaded?;
        removed.and(closed)?;
        self.answer(&summary)
    }

    pub(super) fn restore_checkpoint(&mut self, location: &Location, address: &str, dir: &str) -> Result<()> {
        let mut meter = Meter::new("downloaded", Unit::Bytes);
        let progress = &mut |done, total| meter.at(done, Some(total));
        let received = checkpoint::download((location, address), (&nokv_db::StdFs::new(), dir), progress)
            .map_err(|error| failure(location, address, &error))?;
        self.answer(
            &json!({"from": address, "to": dir, "bytes": meter.finish(), "transferred_bytes": received}),
        )
    }
}
