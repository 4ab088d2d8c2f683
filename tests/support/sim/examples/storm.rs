//! The former name of the example `simulate`, kept so that existing commands work.

mod simulate;

fn main() -> std::process::ExitCode {
    simulate::main()
}
