//! Commands that read and write records.

use std::path::Path;

use crate::output;
use crate::output::progress::{Progress, Unit};
use crate::records::source::Source;
use crate::session::Session;
use crate::store::{Access, Backend, Failure, Result, Store};

#[cfg(feature = "redis")]
mod aof;
pub(crate) mod args;
pub(crate) mod import;
pub(crate) mod keys;
pub(crate) mod losses;
#[cfg(feature = "redis")]
pub(crate) mod rdb;
#[cfg(feature = "redis")]
mod rereadable;

impl<B: Backend> Session<'_, B> {
    pub(crate) fn import(&mut self, dir: &Path, args: &args::Import) -> Result<()> {
        #[cfg(feature = "redis")]
        let may_be_of_redis =
            args.key.is_none() && args.format.is_none_or(|format| format == args::InputFormat::Rdb);
        #[cfg(feature = "redis")]
        if may_be_of_redis && aof::is_directory(&args.file) {
            return self.import_aof_directory(dir, args);
        }

        // Open the input first, so that a wrong path does not leave an empty database behind.
        let source = Source::open(&args.file)?;
        #[cfg(feature = "redis")]
        if may_be_of_redis && (args.format.is_some() || source.head.is_rdb() || source.head.is_commands()) {
            return self.import_of_redis(dir, args, source);
        }

        let name = source.name.clone();
        let total = source.bytes_total;
        let read = source.bytes_read();
        if let Some(note) = import::header_note(args, &source.head) {
            self.note(note)?;
        }
        let mut reader = import::reader(args, source)?;

        args.service.start_log()?;
        let store = self.open_records(dir, Access::Create)?;
        let server = self.serve(&store, &args.service)?;
        let progress = Progress::on_stderr("import", Unit::Bytes);
        let mut tick = |progress: &Progress| progress.at(read.get(), total);
        let result = import::run(&store, &mut *reader, &name, &progress, &mut tick);
        drop(progress);
        drop(server);

        let report = match result {
            Ok(report) => report,
            Err(failure) => {
                // The import error is more useful than a subsequent close error.
                let _ = store.close();
                return Err(failure);
            }
        };
        store.close()?;

        if self.json {
            return self.answer(&serde_json::json!({
                "records": report.records,
                "repeated": report.repeated,
                "bytes": report.bytes,
                "seconds": report.seconds,
            }));
        }

        let import::Report { records, repeated, bytes, seconds } = report;
        let rate = if seconds > 0.0 { records as f64 / seconds } else { 0.0 };
        let size = output::bytes(bytes);
        let records_read = output::plural(records, "record");
        writeln!(self.out, "{records_read}, {size}, in {seconds:.1} s ({rate:.0} records/s)")
            .and_then(|()| {
                let keys = output::plural(repeated, "repeated key");
                writeln!(self.out, "{keys} (the last record of each is stored)")
            })
            .map_err(|e| Failure::output(&e))
    }
}
