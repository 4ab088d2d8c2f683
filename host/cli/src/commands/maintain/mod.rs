//! Commands that check, repair, compact and copy databases, logs and flash images.

use std::path::Path;

use crate::output;
use crate::output::progress::{Progress, Unit};
use crate::session::Session;
use crate::store::{Access, Backend, Exit, Failure, Result, Store};

pub(crate) mod args;
pub(crate) mod backup;
pub(crate) mod flash;
mod histories;
pub(crate) mod offsite;
#[cfg(feature = "redis")]
pub(crate) mod redis_checkpoint;
pub(crate) mod wal;

impl<B: Backend> Session<'_, B> {
    pub(crate) fn check(&mut self, dir: &Path) -> Result<()> {
        let progress = Progress::on_stderr("check", Unit::Bytes);
        let report = self.backend.check(dir, &progress)?;
        drop(progress);
        output::check(self.out, &report, self.json).map_err(|e| Failure::output(&e))?;
        self.notes(&report.notes)?;
        if report.damage.is_empty() {
            return Ok(());
        }
        let what = match report.damage.len() {
            1 => "there is damage in one place".to_owned(),
            n => format!("there is damage in {n} places"),
        };
        let next = self.backend.advice_on_damage(dir);
        Err(Failure::new(what, dir.display().to_string(), next).with_exit(Exit::Negative))
    }

    pub(crate) fn compact(&mut self, dir: &Path, args: &args::Compact) -> Result<()> {
        args.service.start_log()?;
        let store = self.open(dir, Access::Write)?;
        let server = self.serve(&store, &args.service)?;
        let summary = store.compact(&Progress::on_stderr("compact", Unit::Bytes))?;
        drop(server);
        store.close()?;
        self.answer(&summary)
    }

    pub(crate) fn repair(&mut self, dir: &Path, args: &args::Repair) -> Result<()> {
        let progress = Progress::on_stderr("repair", Unit::Steps);
        let report = self.backend.repair(dir, args.apply, &progress)?;
        drop(progress);
        output::repair(self.out, &report, self.json).map_err(|e| Failure::output(&e))?;
        self.notes(&report.notes)
    }

    pub(crate) fn take_over(&mut self, dir: &Path) -> Result<()> {
        crate::store::db::take_over(dir)?;
        let text = format!(
            "{} replaces its original from its next start: do not run the original again",
            dir.display()
        );
        self.done(text, serde_json::json!({"successor": dir.display().to_string()}))
    }

    pub(crate) fn checkpoint(&mut self, dir: &Path, args: &args::Checkpoint) -> Result<()> {
        let store = self.open(dir, Access::Write)?;
        let summary = store.checkpoint(&args.to, &Progress::on_stderr("checkpoint", Unit::Bytes))?;
        store.close()?;
        self.answer(&summary)
    }
}
