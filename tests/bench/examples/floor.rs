//! The least that a linearizable Redis server with three synced replicas must do. `redis/floor.py` runs it.
//!
//! ```text
//! floor DIR --port PORT
//! ```
//! It is a model for `GET` and `SET`, without elections, recovery, checksums or timestamps. Each replica is a
//! thread with a hash table and a log. The commands that have arrived form a batch:
//!
//! 1. Its writes go to both followers, and are answered when the leader and the first follower have synced them.
//! 2. A batch without writes is answered when the first follower has confirmed the leader.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

/// The log is a ring of this size. It is written once at the start, so that no sync changes its metadata.
const LOG_BYTES: usize = 64 << 20;
const READ_BYTES: usize = 256 << 10;
/// The event data of the listener. A client's is its number.
const LISTENER: u64 = u64::MAX;

#[derive(Parser)]
struct Args {
    dir: PathBuf,
    #[arg(long)]
    port: u16,
}

/// Takes a line with a number, such as `*3` or `$5`.
fn take_number(input: &mut &[u8]) -> Option<usize> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    let line = input.split_off(..=end)?;
    str::from_utf8(line.get(1..)?).ok()?.trim_end().parse().ok()
}

/// Takes a command if all of it has arrived, and returns its first three words.
fn take_command<'a>(input: &mut &'a [u8]) -> Option<[&'a [u8]; 3]> {
    let mut rest = *input;
    let mut words: [&[u8]; 3] = Default::default();
    for at in 0..take_number(&mut rest)? {
        let len = take_number(&mut rest)?;
        let word = &rest.split_off(..len + 2)?[..len];
        if let Some(slot) = words.get_mut(at) {
            *slot = word;
        }
    }
    *input = rest;
    Some(words)
}

struct Replica {
    rows: HashMap<Vec<u8>, Vec<u8>>,
    log: File,
    end: usize,
}

impl Replica {
    fn create(path: &Path) -> io::Result<Self> {
        let mut log = File::create(path)?;
        // Larger writes would get larger pages in the kernel's cache, of which a sync writes all.
        (0..LOG_BYTES / 4096).try_for_each(|_| log.write_all(&[0; 4096]))?;
        log.sync_all()?;
        Ok(Self { rows: HashMap::new(), log, end: 0 })
    }

    fn sync(&mut self, writes: &[u8]) -> io::Result<()> {
        if self.end + writes.len() > LOG_BYTES {
            self.end = 0;
        }
        self.log.write_all_at(writes, self.end as u64)?;
        self.end += writes.len();
        self.log.sync_data()
    }

    fn set(&mut self, key: &[u8], value: &[u8]) {
        match self.rows.get_mut(key) {
            Some(old) => value.clone_into(old),
            None => drop(self.rows.insert(key.to_vec(), value.to_vec())),
        }
    }

    /// Answers each message of the leader: a length, and that many bytes of writes.
    fn follow(mut self, leader: &TcpStream) -> io::Result<()> {
        let mut messages = io::BufReader::with_capacity(READ_BYTES, leader);
        let mut writes = Vec::new();
        loop {
            let mut len = [0; size_of::<usize>()];
            messages.read_exact(&mut len)?;
            writes.resize(usize::from_le_bytes(len), 0);
            messages.read_exact(&mut writes)?;

            if !writes.is_empty() {
                self.sync(&writes)?;
            }
            messages.get_mut().write_all(b"+")?;
            let mut rest = &writes[..];
            while let Some([_, key, value]) = take_command(&mut rest) {
                self.set(key, value);
            }
        }
    }
}

/// Starts a follower, and returns the leader's connection to it.
fn start_follower(log: &Path) -> io::Result<TcpStream> {
    let replica = Replica::create(log)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    std::thread::spawn(move || replica.follow(&far).expect("a follower runs for as long as its process"));
    Ok(near)
}

struct Client {
    socket: TcpStream,
    input: Vec<u8>,
    replies: Vec<u8>,
}

struct Leader {
    replica: Replica,
    followers: [TcpStream; 2],
    /// Whether the second follower has yet to answer the last writes.
    awaits_second: bool,
    /// The writes of the batch, as the clients have sent them.
    writes: Vec<u8>,
}

impl Leader {
    /// Runs a client's commands. Their replies wait for [`Leader::commit`].
    fn run(&mut self, client: &mut Client) -> io::Result<()> {
        let mut rest = &client.input[..];
        let mut before = rest;
        while let Some([name, key, value]) = take_command(&mut rest) {
            if name.eq_ignore_ascii_case(b"set") {
                self.writes.extend_from_slice(&before[..before.len() - rest.len()]);
                self.replica.set(key, value);
                client.replies.extend_from_slice(b"+OK\r\n");
            } else if !name.eq_ignore_ascii_case(b"get") {
                client.replies.extend_from_slice(b"-ERR unknown command\r\n");
            } else if let Some(value) = self.replica.rows.get(key) {
                write!(client.replies, "${}\r\n", value.len())?;
                client.replies.extend_from_slice(value);
                client.replies.extend_from_slice(b"\r\n");
            } else {
                client.replies.extend_from_slice(b"$-1\r\n");
            }
            before = rest;
        }
        client.input.drain(..client.input.len() - rest.len());
        Ok(())
    }

    fn commit(&mut self) -> io::Result<()> {
        let [first, second] = &mut self.followers;
        let message = [&self.writes.len().to_le_bytes()[..], &self.writes].concat();
        first.write_all(&message)?;
        if !self.writes.is_empty() {
            if std::mem::replace(&mut self.awaits_second, true) {
                second.read_exact(&mut [0])?;
            }
            second.write_all(&message)?;
            self.replica.sync(&self.writes)?;
            self.writes.clear();
        }
        first.read_exact(&mut [0])
    }
}

fn main() -> io::Result<()> {
    let Args { dir, port } = Args::parse();
    let mut leader = Leader {
        replica: Replica::create(&dir.join("leader.log"))?,
        followers: [start_follower(&dir.join("first.log"))?, start_follower(&dir.join("second.log"))?],
        awaits_second: false,
        writes: Vec::new(),
    };

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    let poller = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poller, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    println!("ready");

    let mut clients = HashMap::new();
    let mut accepted = 0;
    let mut events = Vec::with_capacity(1024);
    let mut buffer = vec![0; READ_BYTES];
    let mut batch = Vec::new();
    loop {
        epoll::wait(&poller, spare_capacity(&mut events), None)?;
        for number in events.drain(..).map(|event| event.data.u64()) {
            let Some(client): Option<&mut Client> = clients.get_mut(&number) else {
                let (socket, _) = listener.accept()?;
                socket.set_nodelay(true)?;
                accepted += 1;
                epoll::add(&poller, &socket, EventData::new_u64(accepted), EventFlags::IN)?;
                clients.insert(accepted, Client { socket, input: Vec::new(), replies: Vec::new() });
                continue;
            };
            // An error, too, means that the client has left.
            let Ok(len @ 1..) = client.socket.read(&mut buffer) else {
                clients.remove(&number);
                continue;
            };
            client.input.extend_from_slice(&buffer[..len]);
            leader.run(client)?;
            batch.push(number);
        }

        if !batch.is_empty() {
            leader.commit()?;
        }
        for number in batch.drain(..) {
            if let Some(client) = clients.get_mut(&number)
                && client.socket.write_all(&std::mem::take(&mut client.replies)).is_err()
            {
                clients.remove(&number);
            }
        }
    }
}
