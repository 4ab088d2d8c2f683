//! `cargo run --release -p nokv-engine-tests --example campaigns -- [--slice] [CAMPAIGN...]` runs the engine's
//! campaigns.

use nokv_harness::{campaign, campaigns};

fn main() -> std::process::ExitCode {
    // Some campaigns start this program again as a child process.
    #[cfg(not(shuttle))]
    if let Some(code) = nokv_harness::real::child_main() {
        return code;
    }
    campaign::main(campaign::ENGINE_PROGRAM, campaigns::CAMPAIGNS)
}
