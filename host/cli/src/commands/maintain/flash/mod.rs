//! `nokv flash`: builds, reads and checks images of a microcontroller's flash.
//!
//! No command changes an image. Those that read the database copy it to a temporary directory and run the
//! ordinary command there, so they have the same flags and output. Flash format 1 has the engine's files;
//! format 2 is converted to them.

use std::path::Path;

use nokv_core::Vfs;
use nokv_core::store::Store as FlashStore;
use nokv_db::Error;
use nokv_flash::Image;
use serde_json::{Value as Json, json};

use crate::args::Cli;
use crate::commands::data::losses::{self, Carries};
use crate::output;
use crate::output::meter::Meter;
use crate::output::progress::{Progress, Unit};
use crate::session::{Session, unnamed};
use crate::store::{Access, Backend, Exit, Failure, Result, Store, Walk};
use crate::store::{Form, Row};

mod args;
mod files;

pub(crate) use args::Flash;
use args::{Build, Source};

impl<B: Backend> Session<'_, B> {
    pub(crate) fn flash(&mut self, cli: &Cli, command: &Flash) -> Result<()> {
        let workdir = cli.workdir.as_deref();
        let uses_workdir = matches!(command, Flash::Build(_) | Flash::Extract(_));
        for (flag, is_ignored) in [
            ("--workdir", workdir.is_some() && !uses_workdir),
            ("--config", cli.config.is_some()),
            ("--cluster", cli.pd_addr.is_some()),
        ] {
            if is_ignored {
                let what = format!("this command does not use {flag}");
                return Err(Failure::new(what, "command line", "leave it out"));
            }
        }

        match command {
            Flash::Build(args) => {
                self.build_image(&crate::store::db::locate(workdir.ok_or_else(unnamed)?), args)
            }
            Flash::Info { image } => self.answer(&describe(&files::read(image)?, image)?),
            Flash::Check(source) => self.check_image(source),
            Flash::Get { source, key } => in_copy(source, &mut |dir, _| self.get(dir, key)),
            Flash::Scan { source, listing } => in_copy(source, &mut |dir, _| self.scan(dir, listing)),
            Flash::Extract(source) => {
                let copied = files::extract(source, workdir.ok_or_else(unnamed)?)?;
                self.answer(&json!({ "files": copied.files, "bytes": copied.bytes }))
            }
        }
    }

    fn build_image(&mut self, workdir: &Path, args: &Build) -> Result<()> {
        let path = &args.target.image;
        let failure = |error: Error, place: String| match error {
            _ if error.is_no_space() => {
                Failure::new("the records do not fit", place, "use a larger --capacity, or fewer records")
            }
            _ => Failure::new(
                error.to_string(),
                place,
                "check --capacity, --ram, --erase-size and --write-size",
            ),
        };
        let of_image = |error| failure(error, path.display().to_string());

        let image = Image::blank(args.capacity, args.erase_size, args.write_size).map_err(Error::from);
        let image = image.map_err(of_image)?;
        let target = FlashStore::open(image.vfs(), &args.target.dir, args.ram, args.capacity as u64);
        let mut target = target.map_err(of_image)?;

        let store = self.open_records(workdir, Access::Read)?;
        if let Some(note) = losses::check(&store, Carries::Nothing, args.accept_loss)? {
            self.note(&note)?;
        }
        let mut progress = Meter::new("build", Unit::Records);
        let mut records = 0;
        store.scan(Default::default(), &mut |Row { key, value, form, .. }| {
            if form == Form::RedisCollection {
                return Ok(Walk::On);
            }
            target.set(key, value).map_err(|error| failure(error, format!("key {}", key.escape_ascii())))?;
            records += 1;
            progress.at(records, None);
            Ok(Walk::On)
        })?;
        drop(progress);
        store.close()?;

        files::write_new(path, &image.to_bytes())?;
        self.answer(&json!({ "records": records, "bytes": args.capacity }))
    }

    fn check_image(&mut self, source: &Source) -> Result<()> {
        in_copy(source, &mut |dir, corrected_bit| {
            if let Some(address) = corrected_bit {
                let place = format!("{} byte {address}", source.image.display());
                let next = "no record is lost; Store::maintain replaces the block after a read of it";
                return Err(Failure::new("a bit is flipped", place, next).with_exit(Exit::Negative));
            }

            let mut report = self.backend.check(dir, &Progress::on_stderr("check", Unit::Bytes))?;
            let findings =
                report.damage.iter_mut().flat_map(|finding| [&mut finding.file, &mut finding.what]);
            findings.chain(&mut report.notes).for_each(|text| rename(text, dir, source));
            output::check(self.out, &report, self.json).map_err(|e| Failure::output(&e))?;
            self.notes(&report.notes)?;

            if report.damage.is_empty() {
                return Ok(());
            }
            let what = format!("there is damage in {}", output::plural(report.damage.len() as u64, "place"));
            Err(Failure::new(what, source.image.display().to_string(), REPAIR).with_exit(Exit::Negative))
        })
        .map_err(|failure| {
            if [files::DAMAGED, files::DAMAGED_KEYS].contains(&&failure.what[..]) {
                failure.with_exit(Exit::Negative)
            } else {
                failure
            }
        })
    }
}

const REPAIR: &str = "nokv flash extract copies the files, and nokv repair shows what can be saved of them";

/// Runs `command` on a temporary copy of the database in an image, and tells it of a corrected bit.
fn in_copy(source: &Source, command: &mut dyn FnMut(&Path, Option<u32>) -> Result<()>) -> Result<()> {
    let copy = files::temporary_dir()?;
    let copied = files::extract(source, copy.path())?;
    command(copy.path(), copied.corrected_bit).map_err(|mut failure| {
        rename(&mut failure.what, copy.path(), source);
        rename(&mut failure.place, copy.path(), source);
        // The advice for a directory does not apply to an image.
        if crate::store::db::advises_repair(&failure) {
            failure.next = REPAIR.to_owned();
        }
        failure.next = failure.next.replace("nokv scan", "nokv flash scan");
        failure
    })
}

/// Replaces the path of the temporary `copy` in a message by `IMAGE:DIR`.
fn rename(text: &mut String, copy: &Path, source: &Source) {
    *text = text.replace(&copy.display().to_string(), &format!("{}:{}", source.image.display(), source.dir));
}

fn describe(image: &Image, path: &Path) -> Result<Json> {
    let vfs = image.vfs();
    let erases = image.vfs().erase_counts();
    let files = files::list(&vfs, "", path)?.into_iter().filter(|(_, entry)| !entry.is_dir);
    let total: u64 = erases.iter().copied().map(u64::from).sum();
    Ok(json!({
        "blocks": erases.len(),
        "block_bytes": vfs.allocation_bytes(),
        "write_bytes": image.write_bytes(),
        "free_bytes": vfs.free_space("").map_err(|error| files::unreadable(path, "", error))?,
        "erases_per_block": {
            "min": erases.iter().min(),
            "mean": total / erases.len() as u64,
            "max": erases.iter().max(),
        },
        "files": files.map(|(name, entry)| json!({ "file": name, "bytes": entry.size })).collect::<Json>(),
    }))
}
