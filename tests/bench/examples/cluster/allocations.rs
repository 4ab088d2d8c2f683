//! The allocations of three nodes and a gateway for a Redis `SET`, on a separate cluster with one region.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use crate::data::mix;
use crate::measure::Figures;
use crate::nokv::{self, Nokv, Setup};
use crate::settle::settle;
use crate::{Args, Result};

const CLIENTS: u64 = 50;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;
const WARM_UP: Duration = Duration::from_secs(1);

/// Builds the preloaded counter in `dir`.
fn build(dir: &Path, library: &Path) -> Result<()> {
    let source = dir.join("allocations.c");
    std::fs::write(&source, include_str!("allocations.c"))?;
    let status = Command::new("cc").args(["-O2", "-shared", "-fPIC", "-o"]).arg(library).arg(source).status();
    let status = status.map_err(|error| format!("cc: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("cc: {status}").into()) }
}

fn count(counter: &Path) -> Result<u64> {
    Ok(u64::from_ne_bytes(std::fs::read(counter)?.as_slice().try_into()?))
}

/// Each client sets random keys for `time`, and waits for each reply. Returns the number of commands.
async fn set_keys(system: &Nokv, time: Duration) -> Result<u64> {
    let (mut tasks, end) = (JoinSet::<Result<u64>>::new(), Instant::now() + time);
    for client in 0..CLIENTS {
        let mut stream = system.connect_redis().await?;
        tasks.spawn_local(async move {
            let (value, mut done) = ("v".repeat(VALUE_BYTES), 0);
            while Instant::now() < end {
                let key = mix(done * CLIENTS + client) % KEYS;
                let set = format!("*3\r\n$3\r\nSET\r\n$14\r\nk:{key:012}\r\n${VALUE_BYTES}\r\n{value}\r\n");
                stream.write_all(set.as_bytes()).await?;
                let mut reply = String::new();
                stream.read_line(&mut reply).await?;
                if reply != "+OK\r\n" {
                    return Err(format!("SET: {reply}").into());
                }
                done += 1;
            }
            Ok(done)
        });
    }
    tasks.join_all().await.into_iter().sum()
}

/// Starts the cluster in the new directory `dir`, and measures it.
pub async fn measure(program: &Path, dir: &Path, args: &Args) -> Result<Figures> {
    let dir = std::path::absolute(dir)?;
    std::fs::create_dir(&dir)?;
    let (library, counter) = (dir.join("allocations.so"), dir.join("counter"));
    build(&dir, &library)?;
    std::fs::write(&counter, 0_u64.to_ne_bytes())?;
    let env = [("LD_PRELOAD", library.as_path()), ("NOKV_BENCH_COUNTER", counter.as_path())];
    let setup = Setup { cuts: &[], flags: &args.serve_flags, env: &env, has_gateway: true };
    let running = nokv::start(program, &dir, setup).await?;
    settle(&running).await?;
    set_keys(&running.system, WARM_UP).await?;
    let before = count(&counter)?;
    let commands = set_keys(&running.system, Duration::from_secs(args.seconds)).await?;
    let allocations = count(&counter)? - before;
    if allocations == 0 {
        return Err("no allocation was counted: `nokv` must be linked dynamically against glibc".into());
    }
    let row = "allocations for a Redis SET in one region, all processes";
    Ok(vec![(row.to_owned(), allocations as f64 / commands as f64)])
}
