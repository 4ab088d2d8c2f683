//! The arguments of `nokv flash`. The doc comments are the help texts.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand, ValueHint};

use crate::args::{Key, Scan};
use crate::key_flags;
use crate::quantity::size;
use crate::store::{Failure, Result};

pub(crate) const NAME: &str = "flash";

/// The subcommand `nokv flash`. It is no variant of [`crate::args::Command`], which other programs match exhaustively.
pub(crate) fn command() -> Command {
    let about = "Build, read and check flash images of microcontrollers";
    let more = "An image is the whole contents of a chip or partition that the crate nokv-flash manages. No command \
                changes an existing image.";
    Flash::augment_subcommands(Command::new(NAME))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .about(about)
        .long_about(format!("{about}\n\n{more}"))
        .after_help(
            "\
Examples:
  nokv flash build flash.img --workdir db --capacity 1MiB --ram 20KiB --write-size 4
  nokv flash check flash.img
  nokv flash scan flash.img --prefix limit/",
        )
}

/// Returns the subcommand and `--workdir`. Refuses global flags that the subcommand would ignore.
pub(super) fn parse(matches: &ArgMatches) -> Result<(Flash, Option<&Path>)> {
    let command = Flash::from_arg_matches(matches);
    let command = command.map_err(|error| Failure::new(error.kind().to_string(), "command line", ""))?;
    let has_workdir = matches!(command, Flash::Build(_) | Flash::Extract(_));
    for (id, flag) in [("workdir", "--workdir"), ("config", "--config"), ("pd_addr", "--cluster")] {
        if matches.contains_id(id) && !(has_workdir && id == "workdir") {
            return Err(Failure::new(
                format!("this command does not use {flag}"),
                "command line",
                "leave it out",
            ));
        }
    }
    Ok((command, matches.get_one::<PathBuf>("workdir").map(PathBuf::as_path)))
}

#[derive(Debug, Subcommand)]
pub(super) enum Flash {
    /// Build an image with the records of the database in --workdir
    ///
    /// Copies what `nokv export` prints: the default column family, without expiry times. IMAGE must not exist. The
    /// sizes must be those of the firmware and its driver.
    Build(Build),

    /// Show the geometry, free space, wear and files of an image
    Info {
        /// Image file
        #[arg(value_hint = ValueHint::FilePath)]
        image: PathBuf,
    },

    /// Check an image for corruption
    ///
    /// Verifies the journal of the file system, and then the database as `nokv check` does. The exit code is 1 if there
    /// is corruption.
    Check(Source),

    /// Print the value of a key in an image
    ///
    /// A newline follows the value. The exit code is 1 if the key does not exist.
    Get {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        key: Key,
    },

    /// Print the records of an image in key order
    ///
    /// Prints one line per record: TSV, or JSON with --json.
    #[command(name = "scan", args = key_flags::of_scan())]
    Records {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        scan: Scan,
    },

    /// Copy the database of an image to --workdir
    ///
    /// The directory must be empty or not exist. It becomes an ordinary database. The files are not verified, so that
    /// `nokv repair` can work on a copy of damaged ones.
    Extract(Source),
}

/// A database in an image.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// Image file
    #[arg(value_hint = ValueHint::FilePath)]
    pub image: PathBuf,

    /// Directory of the database in the image, as the firmware passes it to Store::open
    #[arg(long, value_name = "NAME", default_value = "db")]
    pub dir: String,
}

#[derive(Debug, Args)]
pub(super) struct Build {
    #[command(flatten)]
    pub target: Source,

    /// Capacity of the chip or partition
    #[arg(long, value_name = "SIZE", value_parser = size::<usize>(..))]
    pub capacity: usize,

    /// RAM that the firmware passes to Store::open; it limits the sizes of keys and values
    #[arg(long, value_name = "SIZE", value_parser = size::<usize>(..))]
    pub ram: usize,

    /// WRITE_SIZE of the driver
    #[arg(long, value_name = "SIZE", value_parser = size::<usize>(..))]
    pub write_size: usize,

    /// ERASE_SIZE of the driver
    #[arg(long, value_name = "SIZE", default_value = "4KiB", value_parser = size::<usize>(..))]
    pub erase_size: usize,
}
