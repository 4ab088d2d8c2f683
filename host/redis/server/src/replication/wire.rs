//! The transport of a replica's link: TCP or TLS, and the replies of the handshake.

use std::time::{Duration, Instant};

use nokv_db::internal::within_budget;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::follow::{ACK_EVERY, Followed, READ_BYTES, REFUSED};
use super::replicas::push_command;
use crate::server::net::tls_client::TlsClient;

/// Maximum stream bytes buffered while a full sync loads. The master buffers the rest.
const AHEAD_BYTES: usize = 128 << 20;
const LINE_BYTES_MAX: usize = 4096;
const SILENT: &str = "the master is silent";

/// A TCP or TLS stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// The connection.
pub struct Wire {
    pub(super) stream: Box<dyn Stream>,
    pub input: Vec<u8>,
    pub(super) timeout: Duration,
}

impl Wire {
    /// Connects, and checks that the port speaks the Redis protocol. No password is sent before that is
    /// known.
    pub(super) async fn open(
        host: &str,
        port: u16,
        tls: Option<TlsClient>,
        timeout: Duration,
    ) -> Followed<Self> {
        let socket = tokio::time::timeout(timeout, TcpStream::connect((host, port))).await;
        let socket =
            socket.map_err(|_| "the master does not answer".to_owned())?.map_err(|e| e.to_string())?;
        // Acknowledgements are small.
        let _ = socket.set_nodelay(true);

        // In TLS 1.3, a client learns only at its first read that its certificate was refused.
        let advice = if tls.is_some() {
            "the master may want another certificate: see tls-client-cert-file"
        } else {
            "if that port speaks TLS, set tls-replication yes"
        };
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(tls.connect(host, socket).await.map_err(|error| error.to_string())?),
            None => Box::new(socket),
        };

        let mut wire = Self { stream, input: Vec::new(), timeout };
        let hello = wire.call(&[b"PING"]).await.map_err(|error| format!("{error}: {advice}"))?;
        if hello.starts_with('+') || hello.starts_with("-NOAUTH") || hello.starts_with("-NOPERM") {
            return Ok(wire);
        }
        Err(match hello.strip_prefix('-') {
            Some(error) => format!("{REFUSED}{error}"),
            None => format!("the reply is not that of a Redis server: {advice}"),
        })
    }

    pub(super) async fn send(&mut self, args: &[&[u8]]) -> Followed<()> {
        let mut out = Vec::new();
        push_command(&mut out, args);
        self.write(&out).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Followed<()> {
        self.stream.write_all(bytes).await.map_err(|error| error.to_string())?;
        self.stream.flush().await.map_err(|error| error.to_string())
    }

    /// Reports the offsets that are applied and durable.
    pub(crate) async fn acknowledge(&mut self, applied: u64, durable: u64) -> Followed<()> {
        let [applied, durable] = [applied, durable].map(|offset| offset.to_string());
        self.send(&[b"REPLCONF", b"ACK", applied.as_bytes(), b"FACK", durable.as_bytes()]).await
    }

    /// Reads some more bytes, however long that takes. A cancelled call has read nothing.
    pub async fn fill(&mut self) -> Followed<()> {
        self.input.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err("the master ended the connection".to_owned()),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Reads some more bytes within the timeout.
    pub(super) async fn read(&mut self) -> Followed<()> {
        tokio::time::timeout(self.timeout, self.fill()).await.map_err(|_| SILENT)?
    }

    /// Waits for more of the stream until the next acknowledgement is due, and returns whether any has come.
    /// The timeout counts from `heard`.
    pub(crate) async fn wait_for_stream(&mut self, heard: Instant) -> Followed<bool> {
        match tokio::time::timeout(ACK_EVERY, self.fill()).await {
            Ok(read) => read.map(|()| true),
            Err(_) if heard.elapsed() > self.timeout => Err(SILENT.to_owned()),
            Err(_) => Ok(false),
        }
    }

    /// Reads the next non-empty line. Empty lines are keepalives.
    pub(super) async fn line(&mut self) -> Followed<String> {
        loop {
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.input.drain(..=end).collect();
                let line = line.trim_ascii();
                if !line.is_empty() {
                    return Ok(String::from_utf8_lossy(line).into_owned());
                }
            } else if self.input.len() > LINE_BYTES_MAX {
                return Err("the master sent no line".to_owned());
            } else {
                self.read().await?;
            }
        }
    }

    pub(super) async fn call(&mut self, args: &[&[u8]]) -> Followed<String> {
        self.send(args).await?;
        self.line().await
    }

    /// The sections `cluster` and `modules` of the master's `INFO`, or nothing if it refuses that.
    pub(super) async fn describe(&mut self) -> Followed<String> {
        let header = self.call(&[b"INFO", b"cluster", b"modules"]).await?;
        // Before version 7, Redis takes one section. Its modules do not matter.
        if header.starts_with("-ERR") { self.info("cluster").await } else { self.info_text(&header).await }
    }

    /// A section of the master's `INFO`, or nothing if it refuses that.
    pub(super) async fn info(&mut self, section: &str) -> Followed<String> {
        let header = self.call(&[b"INFO", section.as_bytes()]).await?;
        self.info_text(&header).await
    }

    async fn info_text(&mut self, header: &str) -> Followed<String> {
        let Some(Ok(length)) = header.strip_prefix('$').map(str::parse::<usize>) else {
            return Ok(String::new());
        };
        if length > READ_BYTES {
            return Err("the master's reply to INFO is too long".to_owned());
        }
        while self.input.len() < length {
            self.read().await?;
        }
        // The line break that follows reads as a keepalive.
        let text: Vec<u8> = self.input.drain(..length).collect();
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Buffers the stream and sends keepalives until `work` completes.
    pub(crate) async fn meanwhile<T>(&mut self, work: impl Future<Output = T>) -> Followed<T> {
        let mut work = std::pin::pin!(work);
        let mut life = tokio::time::interval(ACK_EVERY);
        loop {
            let has_room = self.input.len() < within_budget(AHEAD_BYTES);
            tokio::select! {
                done = &mut work => return Ok(done),
                read = self.fill(), if has_room => read?,
                _ = life.tick() => {
                    self.write(b"\n").await?;
                }
            }
        }
    }
}
