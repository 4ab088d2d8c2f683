//! For tests: a server on a file system in memory, commands as text, replies as text.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

use super::config::Config;
use super::notify;
use super::resp::reply::Protocol;
use super::server::clock::Clock;
use super::server::clock::now_ms;
use super::server::state::Server;
use super::server::state::State;
use super::store::check::faults_of;
use super::store::counts::Counts;
use super::store::embedded::Embedded;
use super::store::keyspace::Keyspace;
use crate::server::clients::client::{Client, ClientRef};
use nokv_db::Options;

/// The database on `fs`.
pub fn database(fs: &MemFs) -> TestDb {
    database_with(fs, Options::new("db"))
}

/// The database on `fs`, with these options.
pub(crate) fn database_with(fs: &MemFs, options: Options) -> TestDb {
    open_db(fs.clone(), options).expect("a database in memory")
}

/// The keys of a database on `fs`.
pub fn keyspace(fs: &MemFs) -> Keyspace {
    keyspace_with(database(fs))
}

/// The keys of a database. They pack no collection, so that small ones reach the code for rows.
pub(crate) fn keyspace_with(db: TestDb) -> Keyspace {
    let backend = Embedded::new(db).expect("the families");
    let mut keys = Keyspace::open(Arc::new(backend), 1_000).expect("the keys");
    keys.set_packing(false);
    while !keys.counts().are_known().expect("a count") {
        std::thread::yield_now();
    }
    keys
}

/// Asserts that the checker finds no fault in the committed data.
#[track_caller]
pub(crate) fn assert_sound(keys: &mut Keyspace) {
    assert_eq!(faults_of(&**keys.txn().backend(), now_ms()).expect("a check"), [""; 0]);
}

/// A server that runs commands for a client or two.
pub struct Bench {
    /// The server.
    pub server: Server,
    /// The client of [`Bench::run`].
    pub client: ClientRef,
    /// The time that commands see. It advances only when the test says so.
    unix_ms: u64,
}

impl Bench {
    /// A server without keys.
    pub fn new() -> Self {
        Self::on(keyspace(&MemFs::new()))
    }

    /// A server on these keys.
    pub fn on(keys: Keyspace) -> Self {
        let state = State::new(Config::default()).expect("settings that do");
        let unix_ms = now_ms();
        let mut server = Server { keys, state, clock: Clock::stopped_at(unix_ms) };
        let client = connect(&mut server);
        Self { server, client, unix_ms }
    }

    /// Advances the clock by `ms`.
    pub fn pass(&mut self, ms: u64) {
        self.unix_ms += ms;
        self.server.clock = Clock::stopped_at(self.unix_ms);
    }

    /// Advances the clock to the system time, which the commands of a master use.
    pub(crate) fn pass_to_system_time(&mut self) {
        self.pass(now_ms().saturating_sub(self.unix_ms));
    }

    /// Waits until the size of the data is known. A background thread measures it.
    pub(crate) fn wait_for_size(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(120);
        while self.server.keys.size().is_none() {
            assert!(Instant::now() < deadline, "the data is never measured");
            std::thread::yield_now();
        }
    }

    /// Connects a client that subscribes to the keyspace events of these classes in database 0.
    pub fn listen(&mut self, classes: &str) -> ClientRef {
        let listener = self.connect();
        let id = listener.borrow().id;
        let pattern = b"__keyevent@0__:*".to_vec();
        self.server.state.clients.pubsub.patterns.insert(pattern, [id].into());
        self.server.state.config.notify = notify::parse(classes).expect("classes");
        listener
    }

    /// Another client.
    pub fn connect(&mut self) -> ClientRef {
        connect(&mut self.server)
    }

    /// Runs a command written as an inline request, where `'two words'` and `"a\x00b"` are quoted. Returns
    /// the reply as formatted by [`show`].
    pub fn run(&mut self, command: &str) -> String {
        let client = self.client.clone();
        self.run_as(&client, command)
    }

    /// [`Bench::run`] for another client.
    pub(crate) fn run_as(&mut self, client: &ClientRef, command: &str) -> String {
        let words = words(command);
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.server.clock = Clock::stopped_at(self.unix_ms);
        let was_unlimited = self.server.state.config.eviction.bytes_max == 0;
        self.server.request(client, &args);
        while self.server.go_on(client) {}
        // `maxmemory` has no effect until the data is measured.
        if was_unlimited && self.server.state.config.eviction.bytes_max != 0 {
            self.wait_for_size();
        }
        replies(client)
    }

    /// Switches the client to `protocol`.
    pub(crate) fn speak(&mut self, protocol: Protocol) {
        self.client.borrow_mut().protocol = protocol;
    }

    /// Runs the lines `> command` of a script, and asserts that each gets the reply on the next line.
    pub fn script(&mut self, script: &str) {
        let mut got = String::new();
        let mut wanted = String::new();
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            wanted.push_str(line);
            wanted.push('\n');
            if let Some(command) = line.strip_prefix("> ") {
                got.push_str(line);
                got.push('\n');
                got.push_str(&self.run(command));
                got.push('\n');
            }
        }
        assert_eq!(got, wanted);
        self.check_counters();
    }

    /// Asserts that the server's counters equal a recount, and that its data is sound.
    #[track_caller]
    pub(crate) fn check_counters(&mut self) {
        let keys = &mut self.server.keys;
        keys.begin(self.unix_ms);
        let counted = Counts::scan(keys.txn().backend()).expect("a scan");
        for (db, space) in (0..).zip(keys.spaces()) {
            assert_eq!(keys.totals(db).expect("totals"), Some(counted[usize::from(space)]), "database {db}");
        }
        self.check_data();
    }

    /// Asserts that the checker finds no fault.
    #[track_caller]
    pub(crate) fn check_data(&mut self) {
        assert_sound(&mut self.server.keys);
    }

    /// Runs [`Bench::script`] on a new server that stores collections as rows, and on one that packs them.
    pub(crate) fn script_in_both_forms(script: &str) {
        Self::new().script(script);
        let mut keys = keyspace(&MemFs::new());
        keys.set_packing(true);
        Self::on(keys).script(script);
    }
}

fn connect(server: &mut Server) -> ClientRef {
    let id = server.state.clients.next_client();
    let common = server.state.clients.common.clone();
    let mut client = Client::new(id, "test:1".to_owned(), "test:2".to_owned(), common);
    client.user = server.state.access.acl.at_start();
    let client = ClientRef::new(client.into());
    server.state.clients.insert(&client);
    client
}

/// The events that a client of [`Bench::listen`] has received since the last call: `set k, expire k`.
pub fn events(listener: &ClientRef) -> String {
    // `[pmessage pattern __keyevent@0__:name key]`
    let told = replies(listener);
    let events = told.split("pmessage __keyevent@0__:* __keyevent@0__:").skip(1);
    events.map(|event| event.trim_end_matches(['[', ' ', ']', '>'])).collect::<Vec<_>>().join(", ")
}

/// The output that a client has received since the last call, as text.
pub fn replies(client: &ClientRef) -> String {
    let out = std::mem::take(&mut client.borrow_mut().output.buffer);
    let mut rest = &out[..];
    let mut shown = Vec::new();
    while !rest.is_empty() {
        shown.push(show(&mut rest));
    }
    shown.join(" ")
}

/// One reply: bytes as they are, `:1`, `+OK`, `-ERR ..`, `,1.5`, `#t`, `nil`, `[a b]`, `~[a b]`, `%[k v]`.
pub fn show(bytes: &mut &[u8]) -> String {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n").expect("a line");
    let line = String::from_utf8_lossy(&bytes[..end]).into_owned();
    *bytes = &bytes[end + 2..];
    let (mark, text) = line.split_at(1);
    let length: i64 = text.parse().unwrap_or(-1);
    match mark {
        "_" => "nil".to_owned(),
        "$" | "*" if length < 0 => "nil".to_owned(),
        "$" | "=" => {
            let shown = String::from_utf8_lossy(&bytes[..length as usize]).into_owned();
            *bytes = &bytes[length as usize + 2..];
            shown
        }
        "*" | "~" | "%" | ">" => {
            let items = if mark == "%" { 2 * length } else { length };
            let items: Vec<String> = (0..items).map(|_| show(bytes)).collect();
            format!("{}[{}]", if mark == "*" { "" } else { mark }, items.join(" "))
        }
        _ => line,
    }
}

/// Splits text into words at blanks. Supports quotes and `\xhh` escapes.
pub fn words(text: &str) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    let mut rest = text.trim_start().as_bytes();

    while !rest.is_empty() {
        let mut word = Vec::new();
        let mut quote = None;
        while let [byte, after @ ..] = rest {
            rest = after;
            match (*byte, quote) {
                (b'\\', Some(b'"')) => match rest {
                    [b'x', high, low, after @ ..] => {
                        let digits = [*high, *low];
                        let digits = std::str::from_utf8(&digits).expect("hex");
                        word.push(u8::from_str_radix(digits, 16).expect("hex"));
                        rest = after;
                    }
                    [byte, after @ ..] => {
                        word.push(*byte);
                        rest = after;
                    }
                    [] => {}
                },
                (byte, Some(open)) if byte == open => quote = None,
                (b'"' | b'\'', None) => quote = Some(*byte),
                (b' ', None) => break,
                (byte, _) => word.push(byte),
            }
        }

        words.push(word);
        rest = rest.trim_ascii_start();
    }
    words
}
