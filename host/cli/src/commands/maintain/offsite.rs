//! `nokv checkpoint s3://...`, and the restore of a checkpoint that a release up to 0.8.0 has stored.

use std::path::Path;

use nokv_backup_embedded::{Archive, checkpoint, take_checkpoint};
use nokv_db::Error;
use serde_json::json;

use crate::output::meter::Meter;
use crate::output::progress::Unit;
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
    /// Stores the database as the only base of a new backup.
    pub(crate) fn upload_checkpoint(&mut self, dir: &Path, to: &Path) -> Result<()> {
        let address = crate::store::db::text_of(to)?;
        let location = open_location(address, None)?;
        let archive = Archive::new(location.clone(), address);
        let fail = |error| failure(&location, address, &error);

        let store = self.open(dir, Access::Write)?;
        let Some(db) = store.database() else {
            store.close()?;
            return Err(crate::store::db::node_failure(dir));
        };

        let mut meter = Meter::new("uploaded", Unit::Bytes);
        let base =
            take_checkpoint(&archive, &db, &mut |done, total| meter.at(done, Some(total))).map_err(fail)?;
        let bytes = meter.finish();
        let seq = db.published_seq().0;
        store.close()?;

        self.answer(
            &json!({"to": address, "seq": seq, "bytes": bytes, "transferred_bytes": base.written_bytes}),
        )?;
        base.pruned.map(drop).map_err(fail)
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
