//! The arguments of `nokv flash`. The doc comments are the help texts.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

use crate::args::quantity::size;
use crate::commands::data::args::{Key, Listing};

#[derive(Debug, Subcommand)]
pub enum Flash {
    /// Build an image with the records of the database in --workdir
    ///
    /// Copies what `nokv export` prints: the default column family, without expiry times. IMAGE must not
    /// exist. The sizes must be those of the firmware and its driver.
    Build(Build),

    /// Show the geometry, free space, wear and files of an image
    Info {
        /// Image file
        #[arg(value_hint = ValueHint::FilePath)]
        image: PathBuf,
    },

    /// Check an image for corruption
    ///
    /// Verifies the checksums of the database and of the file system's journal. The exit code is 1 if there
    /// is corruption, also for a flipped bit that reads can correct.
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
    Scan {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        listing: Listing,
    },

    /// Copy the database of an image to --workdir
    ///
    /// The directory must be empty or not exist. It becomes an ordinary database. The files of flash format 1
    /// are not verified, so that `nokv repair` can work on a copy of damaged ones.
    Extract(Source),
}

/// A database in an image.
#[derive(Debug, Args)]
pub struct Source {
    /// Image file
    #[arg(value_hint = ValueHint::FilePath)]
    pub image: PathBuf,

    /// Directory of the database in the image, as the firmware passes it to Store::open
    #[arg(long, value_name = "NAME", default_value = "db")]
    pub dir: String,
}

#[derive(Debug, Args)]
pub struct Build {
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

    /// Go on although the image cannot hold all data, such as expiry times or other column families
    #[arg(long)]
    pub accept_loss: bool,
}
