//! SeaweedFS on loopback, behind a proxy that throttles and cuts requests.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use nokv_testkit::process::TestProcess;
use tempfile::TempDir;

use crate::fixture::{NOKV, until};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;
const PORTS: [&str; 8] = [
    "s3.port",
    "filer.port",
    "master.port",
    "volume.port",
    "s3.port.grpc",
    "filer.port.grpc",
    "master.port.grpc",
    "volume.port.grpc",
];

/// What the proxy does with a request.
pub enum Fault {
    None,
    /// Answers 503 SlowDown.
    Throttle,
    /// Closes the connection in the middle of the response's body.
    Cut,
    /// Answers 400 ExpiredToken.
    Expired,
    /// Forwards the request once the sender is dropped.
    Delay(Receiver<()>),
}

/// Chooses the fault from the first line of a request.
type Rule = Box<dyn FnMut(&str) -> Fault + Send>;

/// The rule, and the first lines of the requests since it was set.
type Traffic = Arc<Mutex<(Rule, Vec<String>)>>;

pub struct Server {
    process: TestProcess,
    ports: [u16; 8],
    proxy: String,
    traffic: Traffic,
    dir: TempDir,
}

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

/// Reads an HTTP message: its head without the empty line, and its body as it was sent.
///
/// It never waits for the end of the stream, because SeaweedFS may keep a finished connection open.
fn read_message(stream: &mut impl BufRead, has_body: bool) -> std::io::Result<(String, Vec<u8>)> {
    let (mut head, mut length, mut is_chunked) = (String::new(), 0, false);
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? <= 2 {
            break;
        }
        head += &line;
        line.make_ascii_lowercase();
        length = line.strip_prefix("content-length:").map_or(length, |n| n.trim().parse().unwrap());
        is_chunked |= line.starts_with("transfer-encoding: chunked");
    }
    let mut body = vec![0; if has_body { length } else { 0 }];
    stream.read_exact(&mut body)?;
    while has_body
        && is_chunked
        && !body.ends_with(b"\r\n0\r\n\r\n")
        && stream.read_until(b'\n', &mut body)? > 0
    {}
    Ok((head, body))
}

/// Handles one request, and closes the connection.
fn relay(client: TcpStream, port: u16, traffic: &Traffic) -> std::io::Result<()> {
    let mut client = BufReader::new(client);
    let (head, body) = read_message(&mut client, true)?;
    let Some(line) = head.lines().next() else { return Ok(()) };
    let fault = {
        let (rule, seen) = &mut *traffic.lock().unwrap();
        seen.push(line.to_owned());
        rule(line)
    };
    let mut refuse = |status: &str, code: &str| {
        let xml = format!("<Error><Code>{code}</Code><Message>Refused by the test.</Message></Error>");
        let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}", xml.len());
        client.get_mut().write_all(format!("{head}\r\n\r\n{xml}").as_bytes())
    };
    match &fault {
        Fault::Throttle => return refuse("503 Slow Down", "SlowDown"),
        Fault::Expired => return refuse("400 Bad Request", "ExpiredToken"),
        Fault::Delay(released) => released.iter().for_each(drop),
        Fault::None | Fault::Cut => {}
    }
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    server.write_all(format!("{head}connection: close\r\n\r\n").as_bytes())?;
    server.write_all(&body)?;
    let (head, mut body) = read_message(&mut BufReader::new(server), !line.starts_with("HEAD"))?;
    if matches!(fault, Fault::Cut) {
        body.truncate(body.len() / 2);
    }
    client.get_mut().write_all(&[head.as_bytes(), b"\r\n", &body].concat())
}

impl Server {
    /// Starts the program that `NOKV_TEST_WEED` names. Without that variable, says that the test was not run.
    pub fn start() -> Option<Self> {
        let Some(weed) = std::env::var_os("NOKV_TEST_WEED") else {
            // Unlike `eprintln!`, this is not captured.
            std::io::stderr()
                .write_all(b"NOKV_TEST_WEED names no SeaweedFS: the S3 test was NOT run\n")
                .unwrap();
            return None;
        };
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("s3.json"), IDENTITIES).unwrap();
        let (proxy, ports) = (listen(), PORTS.map(|_| nokv_testkit::reserve_address().port()));
        let mut command = Command::new(weed);
        command
            .env_clear()
            .env("TMPDIR", dir.path())
            .current_dir(dir.path())
            .args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"])
            .args([
                "-master.peers=none",
                "-master.volumeSizeLimitMB=256",
                "-volume.max=100",
                "-volume.minFreeSpace=0",
            ])
            .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"])
            .args(
                ["filer", "s3"]
                    .map(|part| format!("-{part}.localSocket={}/{part}.sock", dir.path().display())),
            )
            .args(PORTS.iter().zip(ports).map(|(flag, port)| format!("-{flag}={port}")))
            .stderr(Stdio::null())
            .stdout(Stdio::null());
        let process = TestProcess::spawn(&mut command);
        let traffic: Traffic = Arc::new(Mutex::new((Box::new(|_| Fault::None), Vec::new())));
        let address = format!("http://{}", proxy.local_addr().unwrap());
        let server = Self { process, ports, proxy: address, traffic: traffic.clone(), dir };
        std::thread::spawn(move || {
            for client in proxy.incoming().flatten() {
                let traffic = traffic.clone();
                // A client that is killed breaks its connections.
                std::thread::spawn(move || drop(relay(client, ports[0], &traffic)));
            }
        });
        until("the S3 server listens", || TcpStream::connect(("127.0.0.1", ports[0])).ok());
        server.create_object("first");
        Some(server)
    }

    /// Creates an object of one byte in `s3://bucket`, through SeaweedFS's own interface.
    pub fn create_object(&self, key: &str) {
        let (mut filer, mut status) =
            (TcpStream::connect(("127.0.0.1", self.ports[1])).unwrap(), String::new());
        let request = format!("PUT /buckets/bucket/{key} HTTP/1.0\r\ncontent-length: 1\r\n\r\nx");
        filer.write_all(request.as_bytes()).unwrap();
        BufReader::new(filer).read_line(&mut status).unwrap();
        assert!(status.starts_with("HTTP/1.0 201"), "{status}");
    }

    pub fn set_rule(&self, rule: impl FnMut(&str) -> Fault + Send + 'static) {
        *self.traffic.lock().unwrap() = (Box::new(rule), Vec::new());
    }

    /// Runs `start`, and waits for a request whose first line has all of `words`. Delays it until the sender
    /// is dropped.
    pub fn delay<T>(&self, words: [&'static str; 2], start: impl FnOnce() -> T) -> (T, Sender<()>) {
        let (release, released) = channel();
        let (mut released, is_it) =
            (Some(released), move |line: &str| words.iter().all(|word| line.contains(word)));
        self.set_rule(move |line| released.take_if(|_| is_it(line)).map_or(Fault::None, Fault::Delay));
        let started = start();
        until("an S3 request", || {
            self.traffic.lock().unwrap().1.iter().any(|line| is_it(line)).then_some(())
        });
        (started, release)
    }

    /// The number of requests since the last rule was set whose first line contains `text`.
    pub fn requests(&self, text: &str) -> usize {
        self.traffic.lock().unwrap().1.iter().filter(|line| line.contains(text)).count()
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// `nokv` with the credentials of this server.
    pub fn nokv(&self) -> Command {
        let mut nokv = confined(&self.proxy);
        nokv.envs([("AWS_ACCESS_KEY_ID", "test-key"), ("AWS_SECRET_ACCESS_KEY", "test-secret")]);
        nokv
    }
}

/// `nokv` with an environment in which every request, even one for credentials, goes to `endpoint`.
pub fn confined(endpoint: &str) -> Command {
    let mut nokv = Command::new(NOKV);
    nokv.env_clear().envs([("AWS_ENDPOINT_URL", endpoint), ("AWS_METADATA_ENDPOINT", endpoint)]);
    nokv
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill();
        self.process.wait();
        // No flag moves these sockets into the directory.
        for (flag, port) in PORTS.iter().zip(self.ports) {
            if let Some(part) = flag.strip_suffix(".port.grpc") {
                let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock"));
            }
        }
    }
}
