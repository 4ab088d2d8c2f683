//! A blocking RESP2 and RESP3 client. It shares no code with the server, and never retries.
//!
//! [`Client::call`] and [`Client::read`] return a [`Reply`], or the error of the connection. [`Client::ask`]
//! and [`Client::reply`] return text to assert on, and panic if the connection fails.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Turns a hang into a failure.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A parsed reply.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub enum Reply {
    /// The marker and text of a status (`+`), error (`-`), double (`,`), boolean (`#`) or big number (`(`).
    Line(u8, Vec<u8>),
    /// An integer.
    Int(i64),
    /// A bulk or verbatim string.
    Bulk(Vec<u8>),
    /// `$-1`, `*-1` or `_`.
    Nil,
    /// The marker and items of an array (`*`), set (`~`), push (`>`) or map (`%`). A map's keys and values
    /// alternate.
    Items(u8, Vec<Reply>),
}

impl Reply {
    /// Returns the message of an error reply.
    pub fn error(&self) -> Option<String> {
        match self {
            Self::Line(b'-', text) => Some(lossy(text)),
            _ => None,
        }
    }

    /// Renders it with all types and with escapes: `*[+OK :1 "text" nil]`.
    pub fn show(&self) -> String {
        match self {
            Self::Line(marker, text) => format!("{}{}", char::from(*marker), text.escape_ascii()),
            Self::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
            Self::Items(marker, items) => format!("{}[{}]", char::from(*marker), join(items, Self::show)),
            Self::Int(_) | Self::Nil => self.text(),
        }
    }

    /// Renders it as `[+OK :1 text nil]`.
    pub fn text(&self) -> String {
        match self {
            Self::Line(marker, text) => format!("{}{}", char::from(*marker), lossy(text)),
            Self::Int(n) => format!(":{n}"),
            Self::Bulk(bytes) => lossy(bytes),
            Self::Nil => "nil".to_owned(),
            Self::Items(_, items) => format!("[{}]", join(items, Self::text)),
        }
    }

    /// Renders it as `OK 1 text nil`. An error keeps its `-`.
    pub fn bare(&self) -> String {
        match self {
            Self::Line(b'+', text) => lossy(text),
            Self::Int(n) => n.to_string(),
            Self::Items(_, items) => join(items, Self::bare),
            _ => self.text(),
        }
    }

    /// Returns the [`Reply::text`] of each scalar, at any depth.
    pub fn parts(&self) -> Vec<String> {
        match self {
            Self::Items(_, items) => items.iter().flat_map(Self::parts).collect(),
            _ => vec![self.text()],
        }
    }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn join(items: &[Reply], render: fn(&Reply) -> String) -> String {
    items.iter().map(render).collect::<Vec<_>>().join(" ")
}

/// One connection.
pub struct Client<S = TcpStream> {
    reader: BufReader<S>,
    queued: Vec<u8>,
    render: fn(&Reply) -> String,
}

impl Client {
    /// Connects, with a read timeout of one minute.
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Self::over(stream))
    }

    /// As [`Client::connect`], but panics on failure.
    #[track_caller]
    pub fn new(address: impl ToSocketAddrs) -> Self {
        Self::connect(address).expect("a connection")
    }

    /// The socket.
    pub fn stream(&self) -> &TcpStream {
        self.reader.get_ref()
    }

    /// Returns true if the connection is open and has no unread bytes. Does not wait.
    pub fn is_silent(&mut self) -> bool {
        self.stream().set_nonblocking(true).expect("a socket option");
        let is_silent = self.reader.fill_buf().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        self.stream().set_nonblocking(false).expect("a socket option");
        is_silent
    }
}

impl<S: Read + Write> Client<S> {
    /// Uses an established stream.
    pub fn over(stream: S) -> Self {
        Self { reader: BufReader::with_capacity(64 << 10, stream), queued: Vec::new(), render: Reply::text }
    }

    /// Renders replies with [`Reply::bare`] instead of [`Reply::text`].
    pub fn bare(self) -> Self {
        Self { render: Reply::bare, ..self }
    }

    /// The input that has not been parsed yet.
    pub const fn input(&mut self) -> &mut BufReader<S> {
        &mut self.reader
    }

    /// Queues a command until the next [`Client::flush`].
    pub fn push(&mut self, args: &[Vec<u8>]) {
        self.queued.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
        for arg in args {
            self.queued.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            self.queued.extend_from_slice(arg);
            self.queued.extend_from_slice(b"\r\n");
        }
    }

    /// Sends the queued commands.
    pub fn flush(&mut self) -> io::Result<()> {
        let queued = std::mem::take(&mut self.queued);
        self.send_raw(&queued)
    }

    /// Sends bytes unchanged.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.reader.get_mut().write_all(bytes)?;
        self.reader.get_mut().flush()
    }

    /// Sends the words of `line` as an array, and reads the reply.
    pub fn call(&mut self, line: &str) -> io::Result<Reply> {
        let args: Vec<Vec<u8>> = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        self.push(&args);
        self.flush()?;
        self.read()
    }

    /// Reads the next reply. Input that is not RESP gives [`ErrorKind::InvalidData`].
    pub fn read(&mut self) -> io::Result<Reply> {
        let line = self.read_line()?;
        let invalid = || io::Error::new(ErrorKind::InvalidData, format!("not RESP: {}", line.escape_ascii()));
        let [marker, rest @ .., b'\r', b'\n'] = line.as_slice() else { return Err(invalid()) };
        let number = std::str::from_utf8(rest).ok().and_then(|text| text.parse::<i64>().ok());
        Ok(match (*marker, number) {
            (b'+' | b'-' | b',' | b'#' | b'(', _) => Reply::Line(*marker, rest.to_vec()),
            (b':', Some(n)) => Reply::Int(n),
            (b'_', _) | (b'$' | b'*', Some(-1)) => Reply::Nil,
            (b'$' | b'=', Some(len @ 0..)) => {
                let mut bytes = vec![0; len as usize + 2];
                self.reader.read_exact(&mut bytes)?;
                if !bytes.ends_with(b"\r\n") {
                    return Err(invalid());
                }
                bytes.truncate(len as usize);
                Reply::Bulk(bytes)
            }
            (b'*' | b'~' | b'>' | b'%', Some(len @ 0..)) => {
                let len = if *marker == b'%' { 2 * len } else { len };
                Reply::Items(*marker, (0..len).map(|_| self.read()).collect::<io::Result<_>>()?)
            }
            _ => return Err(invalid()),
        })
    }

    fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") { Ok(line) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    /// Sends inline commands, one on each line.
    #[track_caller]
    pub fn send(&mut self, lines: &str) {
        self.send_raw(format!("{lines}\r\n").as_bytes()).expect("a request is sent");
    }

    /// Reads one line without parsing it, and strips the line ending.
    #[track_caller]
    pub fn line(&mut self) -> String {
        lossy(&self.read_line().expect("a line")).trim_end_matches(['\r', '\n']).to_owned()
    }

    /// Reads the next reply as text.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        let reply = self.read().expect("a reply");
        (self.render)(&reply)
    }

    /// Sends an inline command, and returns its reply as text.
    #[track_caller]
    pub fn ask(&mut self, command: &str) -> String {
        self.send(command);
        self.reply()
    }

    /// Sends all lines at once, and returns a reply for each.
    pub fn pipeline(&mut self, lines: &str) -> Vec<String> {
        self.send(lines);
        lines.lines().map(|_| self.reply()).collect()
    }
}
