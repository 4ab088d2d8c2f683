//! `nokv checkpoint --redis-addr`: asks a running Redis server to create a checkpoint.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use nokv_redis::replication::replicas::push_command;

use super::args;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// The environment variable for the password, shared with `redis-cli`.
const PASSWORD: &str = "REDISCLI_AUTH";
const LINE_BYTES_MAX: u64 = 4096;

/// A connection to a server.
struct Server<'a> {
    at: &'a str,
    stream: BufReader<TcpStream>,
}

impl<'a> Server<'a> {
    fn connect(at: &'a str) -> Result<Self> {
        let stream = TcpStream::connect(at).map_err(|error| {
            let next = "check the address: the first line of nokv redis says where it listens";
            Failure::new(error.to_string(), at, next)
        })?;
        Ok(Self { at, stream: BufReader::new(stream) })
    }

    /// Sends a command and returns its single-line reply.
    fn ask(&mut self, command: &[&[u8]]) -> Result<String> {
        let lost =
            |error: std::io::Error| Failure::new(error.to_string(), self.at, "see the log of the server");
        let mut request = Vec::new();
        push_command(&mut request, command);
        self.stream.get_mut().write_all(&request).map_err(lost)?;
        let mut line = Vec::new();
        std::io::Read::take(&mut self.stream, LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(lost)?;
        let line = String::from_utf8_lossy(line.trim_ascii()).into_owned();
        match (line.strip_prefix('-'), line.is_empty()) {
            (None, false) => Ok(line),
            (None, true) => Err(Failure::new("the server closed the connection", self.at, "see its log")),
            (Some(error), _) => {
                let next = match error.split(' ').next() {
                    Some("NOAUTH" | "WRONGPASS") => "pass the password with --pass or in REDISCLI_AUTH",
                    Some("NOPERM") => "log in as a user who may run admin commands: --user NAME",
                    _ if error.contains("unknown command") => "only nokv redis makes checkpoints",
                    _ => "the directory is on the server's machine; it must be new or empty",
                };
                Err(Failure::new(error.strip_prefix("ERR ").unwrap_or(error), self.at, next))
            }
        }
    }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn checkpoint_of_server(&mut self, args: &args::Checkpoint) -> Result<()> {
        if crate::store::location::is_url(&args.to) {
            let next =
                "let it create one in a directory, then upload that: nokv checkpoint --workdir DIR s3://...";
            return Err(Failure::new(
                "a server writes checkpoints only to its own disks",
                "--redis-addr",
                next,
            ));
        }
        let mut server = Server::connect(args.redis_addr.as_deref().unwrap_or_default())?;
        let password = args.pass.clone().or_else(|| std::env::var(PASSWORD).ok());
        if let Some(password) = password {
            match &args.user {
                Some(user) => server.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()])?,
                None => server.ask(&[b"AUTH", password.as_bytes()])?,
            };
        }
        let to = std::path::absolute(&args.to).unwrap_or_else(|_| args.to.clone());
        let name = to.to_str().ok_or_else(|| {
            Failure::new("the name is not UTF-8", to.display().to_string(), "choose another directory")
        })?;
        let seq = server.ask(&[b"NOKV-CHECKPOINT", name.as_bytes()])?;
        let seq: u64 = seq.trim_start_matches(':').parse().unwrap_or_default();
        self.answer(&serde_json::json!({ "to": name, "seq": seq }))
    }
}
