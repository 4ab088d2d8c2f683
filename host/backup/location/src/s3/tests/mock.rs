//! An S3 server on loopback. Each known deviation of a real store is a [`Quirk`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest, Md5};
use object_store::signer::Url;
use parking_lot::{Condvar, Mutex};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::super::{Bucket, Variables};

/// An upload of this size does not fit into the buffers of a connection that nobody reads.
pub const LARGE_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quirk {
    /// Ceph, DigitalOcean Spaces.
    RefusesQuotedETag,
    /// RFC 9110.
    RefusesUnquotedETag,
    /// B2.
    RefusesConditions,
    /// Google's XML API.
    IgnoresConditions,
    /// Only `If-Match` works.
    IgnoresIfNoneMatch,
    /// A condition works for `PutObject` only.
    RefusesConditionalCompletion,
    /// Older Ceph, under a policy for one prefix.
    DeniesMissingObjects,
    /// Google's XML API.
    RefusesToDeleteMissingObjects,
    /// Object Lock.
    RequiresChecksum,
    /// A page of a listing has two entries.
    ShortPages,
    /// The next two listings are answered only after the first timeout.
    SlowListing,
    /// The next listing is never answered.
    LostListing,
    /// The next large upload is not read until it is sent again.
    StalledUpload,
    /// Every seventh change takes effect, but its connection closes without a response.
    LosesResponses,
    /// No upload is accepted until an object other than a lock is deleted.
    Full,
    /// No upload is accepted, whatever is deleted.
    StaysFull,
    /// A server without `ListObjectsV2`.
    OmitsTokens,
    DeniesReads,
}

#[derive(Default)]
pub struct State {
    pub quirks: BTreeSet<Quirk>,
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The next upload whose key ends with this waits for [`Mock::release`].
    pub delayed: Option<&'static str>,
    pub is_delaying: bool,
    /// For each stalled upload, whether all of it arrived in the end.
    pub stalled_uploads: Vec<bool>,
    /// The next requests are redirected: how many, with which status, and to which port.
    pub redirects: (usize, u16, u16),
    pub last_headers: HashMap<String, String>,
    marks: HashMap<String, String>,
    parts: HashMap<String, BTreeMap<u32, Vec<u8>>>,
    slow_listings: usize,
    /// The attempts, by their targets.
    large_uploads: HashMap<String, u64>,
    changes: u64,
}

struct Request {
    method: String,
    target: String,
    key: String,
    query: HashMap<String, String>,
    headers: HashMap<String, String>,
    body: Vec<u8>,
}

/// A status, headers with their line ends, and a body.
type Response = (u16, String, Vec<u8>);

#[derive(Clone)]
pub struct Mock {
    pub state: Arc<Mutex<State>>,
    changed: Arc<Condvar>,
    pub port: u16,
}

fn refusal(status: u16, code: &str) -> Response {
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>mock</Message></Error>").into())
}

fn success(body: String) -> Response {
    (200, String::new(), body.into())
}

fn e_tag(bytes: &[u8]) -> String {
    format!("\"{:x}-{}\"", nokv_core::formats::crc::crc32c(bytes), bytes.len())
}

/// Reads the head of a request.
fn read_head(stream: &mut impl BufRead) -> io::Result<Request> {
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line| line != "\r\n") {
        lines.push(String::new());
        if stream.read_line(lines.last_mut().unwrap())? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let [method, target, _] = Vec::from_iter(lines[0].split(' '))[..] else { panic!("{lines:?}") };
    let url =
        Url::parse("http://mock").unwrap().join(target).unwrap_or_else(|_| "http://mock".parse().unwrap());
    let headers = lines[1..].iter().filter_map(|line| line.trim_end().split_once(": "));
    Ok(Request {
        method: method.to_owned(),
        target: target.to_owned(),
        key: url.path().trim_start_matches("/bucket/").to_owned(),
        query: url.query_pairs().into_owned().collect(),
        headers: headers.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect(),
        body: Vec::new(),
    })
}

impl Mock {
    pub fn start(quirks: &[Quirk]) -> Self {
        Self::start_with(quirks, None)
    }

    /// With `tls`, a connection may begin with the `CONNECT` of a proxy.
    pub fn start_with(quirks: &[Quirk], tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Otherwise the buffer of a busy connection grows until it holds a whole upload.
        socket2::SockRef::from(&listener).set_recv_buffer_size(128 << 10).unwrap();
        let state = State { quirks: quirks.iter().copied().collect(), ..State::default() };
        let port = listener.local_addr().unwrap().port();
        let mock = Self { state: Arc::new(Mutex::new(state)), changed: Arc::default(), port };
        let served = mock.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (mock, tls) = (served.clone(), tls.clone());
                // Clients close and reset their connections.
                std::thread::spawn(move || drop(mock.accept(stream, tls)));
            }
        });
        mock
    }

    /// One process's view of the bucket, with the setting that its quirks need.
    pub fn connect(&self) -> Bucket {
        let has = |quirk| self.state.lock().has(quirk);
        let refuses_e_tags = has(Quirk::RefusesQuotedETag) && has(Quirk::RefusesUnquotedETag);
        if refuses_e_tags || has(Quirk::RefusesConditions) || has(Quirk::RefusesConditionalCompletion) {
            return self.connect_with(&[("AWS_CONDITIONAL_PUT", "disabled")]);
        }
        self.connect_with(&[])
    }

    pub fn connect_with(&self, more: &[(&str, &str)]) -> Bucket {
        let endpoint = format!("http://127.0.0.1:{}", self.port);
        let usual =
            [("AWS_ENDPOINT_URL", &*endpoint), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];
        let all = usual.iter().chain(more).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Bucket::connect_with("s3://bucket/one", &Variables::of(all)).unwrap()
    }

    pub fn switch_on(&self, quirk: Quirk) {
        self.state.lock().quirks.insert(quirk);
    }

    pub fn wait_until(&self, is_reached: impl Fn(&State) -> bool) {
        self.changed.wait_while(&mut self.state.lock(), |state| !is_reached(state));
    }

    pub fn release(&self) {
        self.change(|state| state.is_delaying = false);
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_all();
        result
    }

    fn accept(&self, mut stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return self.serve(stream) };
        let mut first = [0];
        if stream.peek(&mut first)? == 1 && first == *b"C" {
            read_head(&mut BufReader::new(&stream))?;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        }
        self.serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), stream))
    }

    fn serve(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut request = read_head(&mut stream)?;
            request.body =
                vec![0; request.headers.get("content-length").map_or(0, |len| len.parse().unwrap())];
            if self.stalls(&request) {
                let has_arrived = stream.read_exact(&mut request.body).is_ok();
                self.change(|state| state.stalled_uploads.push(has_arrived));
                return Ok(());
            }
            stream.read_exact(&mut request.body)?;
            if !self.hold(&request) {
                return io::copy(&mut stream, &mut io::sink()).map(drop);
            }

            let Some((status, headers, body)) = self.change(|state| state.answer_or_close(&request)) else {
                return Ok(());
            };
            let head = format!("HTTP/1.1 {status} Mock\r\ncontent-length: {}\r\n{headers}\r\n", body.len());
            let body = if request.method == "HEAD" { &[][..] } else { &body };
            stream.get_mut().write_all(&[head.as_bytes(), body].concat())?;
            stream.get_mut().flush()?;
        }
    }

    /// If the upload stalls, returns true once its retry has begun.
    fn stalls(&self, request: &Request) -> bool {
        if request.body.len() < LARGE_BYTES {
            return false;
        }
        let (stalls, count) = self.change(|state| {
            let count = state.large_uploads.entry(request.target.clone()).or_default();
            *count += 1;
            (state.quirks.remove(&Quirk::StalledUpload), *count)
        });
        self.wait_until(|state| !stalls || state.large_uploads[&request.target] > count);
        stalls
    }

    /// Waits until the request is due. Returns false if it never is.
    fn hold(&self, request: &Request) -> bool {
        let mut state = self.state.lock();
        if request.method == "PUT" && state.delayed.take_if(|end| request.key.ends_with(*end)).is_some() {
            state.is_delaying = true;
            self.changed.notify_all();
            self.changed.wait_while(&mut state, |state| state.is_delaying);
        }
        if !request.query.contains_key("list-type") {
            return true;
        }
        if state.quirks.remove(&Quirk::SlowListing) {
            state.slow_listings = 2;
        }
        if state.slow_listings > 0 {
            state.slow_listings -= 1;
            drop(state);
            std::thread::sleep(crate::s3::http::SILENCE * 5 / 4);
            return true;
        }
        !state.quirks.remove(&Quirk::LostListing)
    }
}

impl State {
    fn has(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }

    fn answer_or_close(&mut self, request: &Request) -> Option<Response> {
        let response = self.answer(request);
        let is_change = !matches!(&*request.method, "GET" | "HEAD");
        self.changes += u64::from(is_change);
        let is_lost = is_change && self.has(Quirk::LosesResponses) && self.changes.is_multiple_of(7);
        (!is_lost).then_some(response)
    }

    fn answer(&mut self, request: &Request) -> Response {
        self.last_headers = request.headers.clone();
        if let (left @ 1.., status, port) = &mut self.redirects {
            *left -= 1;
            return (*status, format!("location: http://127.0.0.1:{port}{}\r\n", request.target), Vec::new());
        }

        // No switch turns these on, because some store lacks each of them.
        if request.query.contains_key("delete")
            || request.headers.keys().any(|name| name.starts_with("x-amz-checksum"))
            || (request.method == "GET" && request.headers.contains_key("if-match"))
        {
            return refusal(501, "NotImplemented");
        }
        match &*request.method {
            "GET" if request.query.contains_key("list-type") => self.list(request),
            "GET" | "HEAD" => self.get(request),
            "DELETE" => self.delete(request),
            _ if self.has(Quirk::Full) || self.has(Quirk::StaysFull) => refusal(403, "QuotaExceeded"),
            "PUT" => self.put(request),
            _ => self.post(request),
        }
    }

    fn missing(&self) -> Response {
        if self.has(Quirk::DeniesMissingObjects) {
            refusal(403, "AccessDenied")
        } else {
            refusal(404, "NoSuchKey")
        }
    }

    fn list(&self, request: &Request) -> Response {
        let prefix = &request.query["prefix"];
        let mut rows = BTreeMap::new();
        for (key, bytes) in &self.objects {
            let Some(name) = key.strip_prefix(prefix) else { continue };
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            match name.split_once('/') {
                Some((dir, _)) => rows
                    .insert(dir, format!("<CommonPrefixes><Prefix>{prefix}{dir}/</Prefix></CommonPrefixes>")),
                None => rows.insert(
                    name,
                    format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", bytes.len()),
                ),
            };
        }

        let first = request.query.get("continuation-token").map_or("", String::as_str);
        let mut rows = rows.range(first..);
        let count = if self.has(Quirk::ShortPages) { 2 } else { 1000 };
        let mut xml = String::from_iter(rows.by_ref().take(count).map(|(_, row)| &**row));
        if let Some((next, _)) = rows.next() {
            xml += "<IsTruncated>true</IsTruncated>";
            if !self.has(Quirk::OmitsTokens) {
                xml += &format!("<NextContinuationToken>{next}</NextContinuationToken>");
            }
        }
        success(format!("<ListBucketResult>{xml}</ListBucketResult>"))
    }

    fn get(&self, request: &Request) -> Response {
        let Some(bytes) = self.objects.get(&request.key) else { return self.missing() };
        if self.has(Quirk::DeniesReads) {
            return refusal(403, "AccessDenied");
        }
        let mut headers = format!("etag: {}\r\n", e_tag(bytes));
        headers
            .extend(self.marks.get(&request.key).map(|mark| format!("x-amz-meta-nokv-upload: {mark}\r\n")));
        let Some(range) = request.headers.get("range") else { return (200, headers, bytes.clone()) };
        let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
        let (first, last) =
            (first.parse::<usize>().unwrap(), last.parse::<usize>().unwrap().min(bytes.len() - 1));
        headers += &format!("content-range: bytes {first}-{last}/{}\r\n", bytes.len());
        (206, headers, bytes[first..=last].to_vec())
    }

    fn delete(&mut self, request: &Request) -> Response {
        if request.query.contains_key("uploadId") {
            self.parts.remove(&request.key);
        } else if self.objects.remove(&request.key).is_none() {
            if self.has(Quirk::RefusesToDeleteMissingObjects) {
                return self.missing();
            }
        } else if !request.key.ends_with("LOCK") {
            self.quirks.remove(&Quirk::Full);
        }
        success(String::new())
    }

    fn check_conditions(&self, request: &Request) -> Option<Response> {
        let (expected, must_be_new) =
            (request.headers.get("if-match"), request.headers.contains_key("if-none-match"));
        if (expected.is_none() && !must_be_new) || self.has(Quirk::IgnoresConditions) {
            return None;
        }
        if self.has(Quirk::RefusesConditions)
            || (request.method == "POST" && self.has(Quirk::RefusesConditionalCompletion))
        {
            return Some(refusal(501, "NotImplemented"));
        }
        let current = self.objects.get(&request.key).map(|bytes| e_tag(bytes));
        let holds = match expected {
            None => current.is_none() || self.has(Quirk::IgnoresIfNoneMatch),
            Some(tag) if tag.starts_with('"') => {
                !self.has(Quirk::RefusesQuotedETag) && current.as_ref() == Some(tag)
            }
            Some(tag) => !self.has(Quirk::RefusesUnquotedETag) && current == Some(format!("\"{tag}\"")),
        };
        (!holds).then(|| refusal(412, "PreconditionFailed"))
    }

    fn put(&mut self, request: &Request) -> Response {
        let Request { key, body, headers, query, .. } = request;
        match headers.get("content-md5") {
            Some(sum) if *sum != BASE64_STANDARD.encode(Md5::digest(body)) => {
                return refusal(400, "InvalidDigest");
            }
            Some(_) if headers.get("authorization").is_some_and(|signed| !signed.contains("content-md5")) => {
                return refusal(403, "AccessDenied");
            }
            None if self.has(Quirk::RequiresChecksum) => return refusal(400, "InvalidRequest"),
            _ => {}
        }
        if let Some(refused) = self.check_conditions(request) {
            return refused;
        }
        match query.get("partNumber") {
            Some(number) => {
                self.parts.entry(key.clone()).or_default().insert(number.parse().unwrap(), body.clone())
            }
            None => self.objects.insert(key.clone(), body.clone()),
        };
        (200, format!("etag: {}\r\n", e_tag(body)), Vec::new())
    }

    fn post(&mut self, request: &Request) -> Response {
        let key = &request.key;
        if request.query.contains_key("uploads") {
            self.marks.insert(format!("{key}?"), request.headers["x-amz-meta-nokv-upload"].clone());
            return success("<Result><UploadId>1</UploadId></Result>".to_owned());
        }
        if let Some(refused) = self.check_conditions(request) {
            return refused;
        }
        let Some(parts) = self.parts.remove(key) else { return refusal(404, "NoSuchUpload") };
        self.objects.insert(key.clone(), Vec::from_iter(parts.into_values()).concat());
        self.marks.insert(key.clone(), self.marks[&format!("{key}?")].clone());
        success("<Result><ETag>1</ETag></Result>".to_owned())
    }
}
