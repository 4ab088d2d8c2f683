//! The processes of one cluster, and what they use. They end with it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nokv_bench::process::Memory;

use crate::Result;
use crate::threads::{self, Thread};

pub const NODES: usize = 3;

/// Lists of one address for each node. They are on loopback, differ, and were free a moment ago.
pub fn addresses<const LISTS: usize>() -> Result<[Vec<String>; LISTS]> {
    let (mut lists, mut taken) = (std::array::from_fn(|_| Vec::new()), Vec::new());
    for at in 0..LISTS * NODES {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        lists[at / NODES].push(listener.local_addr()?.to_string());
        taken.push(listener);
    }
    Ok(lists)
}

pub struct Process {
    command: Command,
    child: Child,
}

impl Process {
    /// `words` has the arguments between spaces. It runs in `dir`, and what it says goes to the file `log`
    /// there.
    pub fn start(program: &Path, words: &str, env: &[(&str, &Path)], dir: &Path, log: &str) -> Result<Self> {
        let log = std::fs::File::create(dir.join(log))?;
        let mut command = Command::new(program);
        command.args(words.split_whitespace()).envs(env.iter().copied()).current_dir(dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().map_err(|error| format!("{}: {error}", program.display()))?;
        Ok(Self { command, child })
    }

    pub fn kill(&mut self) {
        // It may have ended before.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn restart(&mut self) -> Result<()> {
        self.child = self.command.spawn()?;
        Ok(())
    }

    fn file(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.child.id()).into()
    }

    /// User and system time of all its threads.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let stat = std::fs::read_to_string(self.file("stat"))?;
        let fields = stat.rsplit_once(')').ok_or("a name in /proc/PID/stat")?.1.split_whitespace();
        let ticks = fields.skip(11).take(2).map(str::parse::<f64>).sum::<std::result::Result<f64, _>>()?;
        Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
    }

    pub fn threads(&self) -> Result<Vec<Thread>> {
        threads::list(&self.file("task"))
    }

    pub fn memory(&self) -> Memory {
        Memory::of(&self.file("status"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The metrics `names`, each summed over the processes at `addresses`.
pub fn metrics<const N: usize>(addresses: &[String], names: [&str; N]) -> Result<[f64; N]> {
    let mut sums = [0.0; N];
    for address in addresses {
        let (mut stream, mut text) = (TcpStream::connect(address)?, String::new());
        write!(stream, "GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
        stream.read_to_string(&mut text)?;
        for (sum, name) in sums.iter_mut().zip(names) {
            let found =
                text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok());
            *sum += found.ok_or_else(|| format!("{address} has no metric {name}"))?;
        }
    }
    Ok(sums)
}
