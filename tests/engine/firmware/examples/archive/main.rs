//! The whole engine on a Cortex-M4: the example of `docs/porting.md` overwrites a text on a file system in
//! RAM.
#![no_std]
#![no_main]

extern crate alloc;

#[path = "../../../tests/lifetime/archive_job.rs"]
mod archive_job;
#[path = "../firmware/memory.rs"]
mod memory;

use alloc::vec::Vec;

use nokv_core::splitmix::nth;
use semihosting::{println, process};

/// Less than is written, so that garbage must go.
const STORAGE_BYTES: usize = 3 << 20;

/// About 300 KB of random paragraphs, of which some are long enough for the value log.
fn text() -> Vec<u8> {
    let mut text = Vec::new();
    for paragraph in 0..330 {
        let len = if paragraph % 50 == 0 { 9000 } else { nth(0, paragraph) % 1500 };
        text.extend((0..len).map(|at| nth(paragraph, at) as u8).chain(*b"\n\n"));
    }
    text
}

#[cortex_m_rt::entry]
fn main() -> ! {
    let text = text();
    match archive_job::import_eleven_times(&text, STORAGE_BYTES) {
        Ok(export) if export == text => {
            let heap = memory::heap_peak();
            let stack = memory::stack_peak();
            let code = memory::code_bytes();
            println!(
                "done: peak heap {heap} bytes with the files, peak stack {stack} bytes, code {code} bytes"
            );
            process::exit(0)
        }
        Ok(_) => println!("error: the export differs from the text"),
        Err(error) => println!("error: {error}"),
    }
    process::exit(1)
}
