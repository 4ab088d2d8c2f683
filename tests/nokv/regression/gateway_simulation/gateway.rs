//! Redis gateways as simulated processes, and connections to them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::select;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nokv::cluster::redis::Gateway;
use nokv_client::{BlockingNet, Client, Net};
use nokv_redis::internal::Counters;
use nokv_redis::internal::Driven;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::process::Process;

const TICK_MS: u64 = 100;
const JOIN_MS: u64 = 2_000;
const BUFFER_BYTES: usize = 64 << 10;

/// Where a gateway takes connections. It stops in order when this is dropped.
pub type Port = UnboundedSender<DuplexStream>;

/// The main function of a gateway. It returns early if the cluster cannot be read.
pub fn serve(client: &Client<Process>, mut port: UnboundedReceiver<DuplexStream>, count: impl Fn(Counters)) {
    let net = client.cluster().net();
    let (spawn, mut spawned) = unbounded_channel();
    let backend = Arc::new(Gateway::new(client.clone()));
    let (spawn, process) = (move |task| drop(spawn.send(task)), net.clone());
    let start_worker = move |work| process.start_thread(work);
    let router = backend.clone().router();
    let started = Driven::start(backend, router, spawn, start_worker, net.sleep(JOIN_MS));
    let Ok(server) = net.block_on(started) else { return };
    let ticks = async {
        loop {
            server.tick();
            count(server.take_counters());
            net.sleep(TICK_MS).await;
        }
    };
    let accepting = async {
        while let Some(stream) = port.recv().await {
            server.accept(stream);
        }
    };
    let mut tasks = FuturesUnordered::new();
    let working = poll_fn(|context| {
        while let Poll::Ready(Some(task)) = spawned.poll_recv(context) {
            tasks.push(task);
        }
        while let Poll::Ready(Some(())) = tasks.poll_next_unpin(context) {}
        Poll::<()>::Pending
    });
    net.block_on(select(pin!(accepting), select(pin!(ticks), working)));
    server.finish();
}

/// A reply that reports no fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Nil,
    Word(String),
    Many(Vec<Reply>),
    /// See [`Connection::accept_errors`].
    Error(String),
}

impl Reply {
    /// Nil counts as 0.
    pub fn number(&self) -> u64 {
        match self {
            Self::Nil => 0,
            // Debts wrap around.
            Self::Word(word) => word.parse::<i64>().expect(word) as u64,
            Self::Many(_) | Self::Error(_) => panic!("{self:?} is no number"),
        }
    }

    pub fn word(&self) -> &str {
        let Self::Word(word) = self else { panic!("{self:?} is no string") };
        word
    }

    pub fn parts(&self) -> &[Self] {
        let Self::Many(parts) = self else { panic!("{self:?} is no array") };
        parts
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failed {
    /// The command must never take effect.
    Refused,
    /// The gateway said that it does not know, or died.
    Unknown,
}

pub type Answer<T = Reply> = Result<T, Failed>;

/// A client that yields to the simulator while it waits, which the blocking `nokv_testkit::resp::Client`
/// cannot do.
pub struct Connection {
    stream: BufReader<DuplexStream>,
    accepts_errors: bool,
}

impl Connection {
    pub fn to(port: &Port) -> Option<Self> {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        port.send(far).ok().map(|()| Self { stream: BufReader::new(near), accepts_errors: false })
    }

    /// From now on, the ordinary errors of commands, such as a wrong type, are replies.
    pub const fn accept_errors(&mut self) {
        self.accepts_errors = true;
    }

    /// Sends a command, and does not wait for its reply.
    pub async fn send(&mut self, command: &str) {
        self.stream.write_all(format!("{command}\n").as_bytes()).await.expect("the gateway reads");
    }

    /// Closes the sending side, and gives all that still arrives.
    pub async fn finish(mut self) -> String {
        let mut rest = String::new();
        self.stream.shutdown().await.expect("a stream in memory");
        self.stream.read_to_string(&mut rest).await.expect("text");
        rest
    }

    /// Sends all commands at once.
    pub async fn pipeline(&mut self, commands: &[String]) -> Vec<Answer> {
        if self.stream.write_all(format!("{}\n", commands.join("\n")).as_bytes()).await.is_err() {
            return vec![Err(Failed::Refused); commands.len()];
        }
        let mut answers = Vec::new();
        for _ in commands {
            answers.push(self.reply().await);
        }
        answers
    }

    pub async fn ask(&mut self, command: String) -> Answer {
        self.pipeline(&[command]).await.remove(0)
    }

    /// Gives the first line of the reply, which may be any error.
    pub async fn ask_for_line(&mut self, command: &str) -> Answer<String> {
        self.stream.write_all(format!("{command}\n").as_bytes()).await.map_err(|_| Failed::Refused)?;
        self.line().await
    }

    /// Gives the reply of `EXEC`.
    pub async fn multi(&mut self, commands: &[String]) -> Answer {
        let all = [&["MULTI".to_owned()], commands, &["EXEC".to_owned()]].concat();
        self.pipeline(&all).await.remove(all.len() - 1)
    }

    async fn line(&mut self) -> Answer<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).await.expect("a read from memory");
        String::from_utf8_lossy(&line).strip_suffix("\r\n").map(str::to_owned).ok_or(Failed::Unknown)
    }

    pub async fn reply(&mut self) -> Answer {
        let head = self.line().await?;
        let is_damage = head.contains("corrupt") || head.contains("damaged");
        match head.split_at(1) {
            ("$" | "*", "-1") => Ok(Reply::Nil),
            ("$", length) => {
                let mut text = vec![0; length.parse::<usize>().expect(length)];
                self.stream.read_exact(&mut text).await.map_err(|_| Failed::Unknown)?;
                self.line().await.map(|_| Reply::Word(String::from_utf8_lossy(&text).into_owned()))
            }
            ("+" | ":", word) => Ok(Reply::Word(word.to_owned())),
            ("*", count) => {
                let mut parts = Vec::new();
                for _ in 0..count.parse::<usize>().expect(count) {
                    let part = Box::pin(self.reply()).await;
                    assert_ne!(part, Err(Failed::Refused), "a fault has failed only a part of a unit");
                    parts.push(part?);
                }
                Ok(Reply::Many(parts))
            }
            _ if head.contains("this write is unknown") => Err(Failed::Unknown),
            _ if head.starts_with("-CLUSTERDOWN")
                || head.starts_with("-TRYAGAIN")
                || head.starts_with("-ERR storage") && !is_damage =>
            {
                Err(Failed::Refused)
            }
            ("-", error) if self.accepts_errors && !is_damage && !error.contains("internal") => {
                Ok(Reply::Error(error.to_owned()))
            }
            _ => panic!("no fault explains the reply {head}"),
        }
    }
}
