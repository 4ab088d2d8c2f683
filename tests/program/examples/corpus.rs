//! Converts between a fuzz target's corpus file and the directory that a fuzzer works in.
//!
//! ```text
//! corpus unpack TARGET DIR    writes the seeds and the stored inputs into DIR
//! corpus pack TARGET DIR      replaces the stored inputs by the files in DIR
//! ```

use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use nokv_harness::hostile::corpus::{self, INPUT_BYTES_MAX};
use nokv_program_tests::hostile::{Target, target};

fn main() -> io::Result<ExitCode> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args[..] {
        [verb, name, dir] if verb == "unpack" => unpack(target(name), Path::new(dir))?,
        [verb, name, dir] if verb == "pack" => pack(target(name), Path::new(dir))?,
        _ => {
            eprintln!("corpus unpack TARGET DIR | corpus pack TARGET DIR");
            return Ok(ExitCode::from(2));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn unpack(target: &Target, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    corpus::inputs(target).iter().try_for_each(|input| fs::write(dir.join(corpus::name_of(input)), input))
}

fn pack(target: &Target, dir: &Path) -> io::Result<()> {
    let files = fs::read_dir(dir)?.map(|entry| fs::read(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    let (inputs, large): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| file.len() < INPUT_BYTES_MAX);
    if inputs.is_empty() {
        return Err(io::Error::other(format!("{} has no inputs", dir.display())));
    }
    println!("{} inputs packed, {} left out as too large", inputs.len(), large.len());
    fs::write(corpus::path(target), corpus::pack(inputs))
}
