//! The command line's client for a Redis port. A call succeeds only with the type of reply that it expects.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nokv_redis::internal::push_command;

use crate::store::{Failure, Result};

const LINE_BYTES_MAX: u64 = 4096;
/// For the first reply. A later command may take any time.
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
const TLS_HINT: &str = "check the port; pass --cacert only if it has TLS, and then usually --cert and --key";

/// The TLS flags of `redis-cli`.
#[derive(Debug, Args)]
pub struct TlsArgs {
    /// Connect to --redis-addr with TLS; --cacert implies it
    #[arg(long, requires = "cacert")]
    pub tls: bool,

    /// CA certificates for verifying the server (PEM)
    #[arg(long, value_name = "FILE", requires = "redis_addr")]
    pub cacert: Option<PathBuf>,

    /// Certificate chain of this client (PEM)
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,

    /// Private key for --cert (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

impl TlsArgs {
    #[cfg(feature = "tls")]
    fn wrap(&self, socket: TcpStream, at: &str) -> io::Result<Box<dyn Stream>> {
        use nokv_net::pem::{self, PemFile};
        use tokio_rustls::rustls::{ClientConnection, StreamOwned};

        let Some(ca) = &self.cacert else { return Ok(Box::new(socket)) };
        let own = self
            .cert
            .as_ref()
            .zip(self.key.as_ref())
            .map(|(cert, key)| pem::identity(PemFile("--cert", cert), PemFile("--key", key)));
        let config = pem::client(pem::ca_certificates(PemFile("--cacert", ca))?, own.transpose()?)?;
        let host = at.rsplit_once(':').map_or(at, |(host, _)| host).trim_matches(['[', ']']);
        let connection =
            ClientConnection::new(config.into(), host.to_owned().try_into().map_err(io::Error::other)?);
        Ok(Box::new(StreamOwned::new(connection.map_err(io::Error::other)?, socket)))
    }

    #[cfg(not(feature = "tls"))]
    fn wrap(&self, socket: TcpStream, _: &str) -> io::Result<Box<dyn Stream>> {
        match self.cacert {
            Some(_) => Err(io::Error::other("this build of nokv lacks the feature tls")),
            None => Ok(Box::new(socket)),
        }
    }
}

enum Reply {
    Status(String),
    Integer(u64),
    Error(String),
}

/// A connection to a server.
pub(crate) struct Client<'a> {
    at: &'a str,
    stream: BufReader<Box<dyn Stream>>,
}

impl<'a> Client<'a> {
    /// Fails unless the port speaks the Redis protocol. No password is sent before that is known.
    pub(crate) fn connect(at: &'a str, tls: &TlsArgs) -> Result<Self> {
        let socket = TcpStream::connect(at).map_err(|error| {
            let next = "check the address: the first line of nokv redis says where it listens";
            Failure::new(error.to_string(), at, next)
        })?;
        let greet = || {
            socket.set_read_timeout(Some(GREETING_TIMEOUT))?;
            let mut client = Self { at, stream: BufReader::new(tls.wrap(socket.try_clone()?, at)?) };
            let reply = client.exchange(&[b"PING"])?;
            socket.set_read_timeout(None).map(|()| (client, reply))
        };
        match greet().map_err(|error: io::Error| Failure::new(error.to_string(), at, TLS_HINT))? {
            // The server closes the connection after these.
            (_, Reply::Error(error)) if error.starts_with("DENIED") || error.contains("max number") => {
                Err(Failure::new(error, at, ""))
            }
            (client, _) => Ok(client),
        }
    }

    pub(crate) fn log_in(&mut self, user: Option<&str>, password: &str) -> Result<()> {
        let command =
            Vec::from_iter([Some("AUTH"), user, Some(password)].into_iter().flatten().map(str::as_bytes));
        match self.exchange(&command) {
            Ok(Reply::Status(status)) if status == "OK" => Ok(()),
            other => Err(self.failure(other, "check --user and the password")),
        }
    }

    /// `advice` is for an error of the command itself.
    pub(crate) fn integer(&mut self, command: &[&[u8]], advice: &str) -> Result<u64> {
        match self.exchange(command) {
            Ok(Reply::Integer(number)) => Ok(number),
            other => Err(self.failure(other, advice)),
        }
    }

    fn exchange(&mut self, command: &[&[u8]]) -> io::Result<Reply> {
        let mut request = Vec::new();
        let mut line = Vec::new();
        push_command(&mut request, command);
        self.stream.get_mut().write_all(&request)?;
        if (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(io::Error::other("the server closed the connection"));
        }
        let reply = match String::from_utf8_lossy(&line)
            .strip_suffix("\r\n")
            .and_then(|line| line.split_at_checked(1))
        {
            Some(("+", status)) => Some(Reply::Status(status.to_owned())),
            Some(("-", error)) => Some(Reply::Error(error.to_owned())),
            Some((":", number)) => number.parse().ok().map(Reply::Integer),
            _ => None,
        };
        reply.ok_or_else(|| io::Error::other("the reply is not that of a Redis server"))
    }

    fn failure(&self, reply: io::Result<Reply>, advice: &str) -> Failure {
        const OTHER_SERVER: &str = "only nokv redis has this command";
        let error = match reply {
            Ok(Reply::Error(error)) => error,
            Ok(_) => return Failure::new("the server gave an unexpected reply", self.at, OTHER_SERVER),
            Err(error) => return Failure::new(error.to_string(), self.at, "see the log of the server"),
        };
        let next = match error.split(' ').next() {
            Some("NOAUTH" | "WRONGPASS") => "pass the password with --pass or in REDISCLI_AUTH",
            Some("NOPERM") => "log in as a user who may run admin commands: --user NAME",
            _ if error.contains("unknown command") => OTHER_SERVER,
            _ => advice,
        };
        Failure::new(error.trim_prefix("ERR "), self.at, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_integer_reply_is_a_success() {
        for reply in [":7\r\n", ":7", ":x\r\n", "+OK\r\n", "\x15\x03\x03\0\x02\x02\n", "HTTP/1.1 400\r\n", ""]
        {
            // The request overwrites the first four bytes.
            let stream: Box<dyn Stream> = Box::new(io::Cursor::new(format!("....{reply}").into_bytes()));
            let answer = Client { at: "", stream: BufReader::new(stream) }.integer(&[], "");
            assert_eq!(answer.ok(), (reply == ":7\r\n").then_some(7), "{reply:?}");
        }
    }
}
