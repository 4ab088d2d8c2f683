//! Prints the number of cores from which NoKV would derive its thread counts.

fn main() -> std::io::Result<()> {
    println!("{}", std::thread::available_parallelism()?);
    Ok(())
}
