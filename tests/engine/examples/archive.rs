//! Runs `docs/examples/archive.rs` on a file: `cargo run --release -p nokv-engine-tests --example archive FILE`.

use std::process::ExitCode;

#[path = "../tests/lifetime/archive_job.rs"]
mod archive_job;

fn main() -> ExitCode {
    let Some(path) = std::env::args_os().nth(1) else {
        eprintln!("usage: archive FILE");
        return ExitCode::from(2);
    };
    let job = || -> Result<bool, Box<dyn std::error::Error>> {
        let text = std::fs::read(&path)?;
        let is_equal = archive_job::import_eleven_times(&text, text.len() / 2 * 5)? == text;
        println!("{} bytes were imported eleven times; the export is equal: {is_equal}", text.len());
        Ok(is_equal)
    };
    match job() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{}: {error}", path.display());
            ExitCode::FAILURE
        }
    }
}
