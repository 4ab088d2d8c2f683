//! With `appendfsync always`, nothing that reveals a write is sent before the write is durable.

use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;

use nokv_core::vfs::{IoErrorKind, Vfs};
use nokv_db::Options;
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config, ServeError, conf_file};
use nokv_testkit::open_db;
use nokv_testkit::resp::Client;
use nokv_vfs_mem::{CrashImage, CrashMode, FaultFs, MemFs, Op, Rule};

/// Lets syncs through, or holds them.
#[derive(Default)]
struct Gate {
    /// Is it closed, and how many stand before it.
    state: Mutex<(bool, usize)>,
    changed: Condvar,
}

impl Gate {
    fn pass(&self) {
        let mut state = self.state.lock().expect("the gate");
        state.1 += 1;
        self.changed.notify_all();
        let mut state = self.changed.wait_while(state, |(is_closed, _)| *is_closed).expect("the gate");
        state.1 -= 1;
    }

    fn set_closed(&self, is_closed: bool) {
        self.state.lock().expect("the gate").0 = is_closed;
        self.changed.notify_all();
    }

    fn until_somebody_waits(&self) {
        let state = self.state.lock().expect("the gate");
        drop(self.changed.wait_while(state, |(_, waiting)| *waiting == 0).expect("the gate"));
    }
}

/// Opens it, also when a test fails: the server could not end otherwise.
struct Opens(Arc<Gate>);

impl Drop for Opens {
    fn drop(&mut self) {
        self.0.set_closed(false);
    }
}

struct Server {
    at: SocketAddr,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), ServeError>>>,
}

fn server<V: Vfs>(fs: V, conf: &str) -> Server {
    let mut config = Config { port: 0, ..Config::default() };
    conf_file::read(conf, &mut config).expect("settings");
    let db = open_db(fs, Options::new("db")).expect("a database");
    let backend = Arc::new(Embedded::new(db).expect("families"));
    let bound = Bound::bind(config).expect("a port");
    let at = bound.local_addrs()[0];
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let thread = std::thread::spawn(move || bound.run(backend, stopped));
    Server { at, stop: Some(stop), thread: Some(thread) }
}

impl Server {
    fn client(&self) -> Client {
        Client::new(self.at)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic").expect("a good end");
        }
    }
}

/// Reads up to a line that is `last`.
fn read_until(client: &mut Client, last: &str) {
    while client.line() != last {}
}

/// Reads up to a line that shows `command`.
fn await_command(monitor: &mut Client, command: &str) {
    while !monitor.line().contains(command) {}
}

#[test]
fn replies_events_and_messages_wait_for_the_sync() {
    let gate = Arc::new(Gate::default());
    let fs = FaultFs::new(MemFs::new());
    let at_gate = gate.clone();
    fs.observe(move |op, _| {
        if matches!(op, Op::Sync | Op::Flush) {
            at_gate.pass();
        }
    });
    let server = server(fs, "appendfsync always\nnotify-keyspace-events KEA");
    let _opens = Opens(gate.clone());
    let (mut events, mut messages, mut waits) = (server.client(), server.client(), server.client());
    let (mut monitor, mut writer, mut reader) = (server.client(), server.client(), server.client());
    events.send("subscribe __keyevent@0__:set");
    read_until(&mut events, ":1");
    messages.send("subscribe c");
    read_until(&mut messages, ":1");
    assert_eq!(monitor.ask("monitor"), "+OK");
    waits.send("blpop q 0");
    await_command(&mut monitor, "blpop");

    gate.set_closed(true);
    writer.send("set k v\r\npublish c m\r\nrpush q x\r\nincr k");
    // What a monitor sees has not been written yet: it is not held up.
    await_command(&mut monitor, "incr");
    reader.send("get k");
    await_command(&mut monitor, "get");
    gate.until_somebody_waits();
    // The server has long turned to others, and has had nobody to tell.
    for n in 0..10 {
        server.client().send(&format!("echo {n}"));
        await_command(&mut monitor, &format!("\"{n}\""));
    }
    for (client, who) in [
        (&mut events, "an event"),
        (&mut messages, "a message behind a write"),
        (&mut waits, "a reply to who waited"),
        (&mut writer, "the reply of the write"),
        (&mut reader, "a reply that tells of the write"),
    ] {
        assert!(client.is_silent(), "{who} left before the sync");
    }

    gate.set_closed(false);
    read_until(&mut events, "__keyevent@0__:set");
    assert_eq!([events.line(), events.line()], ["$1", "k"]);
    read_until(&mut messages, "message");
    read_until(&mut messages, "m");
    read_until(&mut waits, "x");
    assert_eq!([writer.line(), writer.line(), writer.line()], ["+OK", ":1", ":1"]);
    assert!(writer.line().starts_with("-ERR value is not"));
    assert_eq!([reader.line(), reader.line()], ["$1", "v"]);
}

/// What a power cut leaves of nothing but what is durable: has it this key?
fn is_there_after_a_cut(fs: &MemFs, key: &str) -> bool {
    let after = fs.crash_clone(1, CrashMode::Posix, CrashImage::None);
    let db = open_db(after, Options::new("db")).expect("it opens after a power cut");
    assert_eq!(nokv_redis::store::embedded::faults(&db).expect("a check"), [""; 0]);
    db.get(key.as_bytes()).expect("a read").is_some()
}

#[test]
fn power_failure_loses_no_acknowledged_write_with_sync_always() {
    let fs = MemFs::new();
    let server = server(fs.clone(), "appendfsync always\nnotify-keyspace-events KEA");
    let (mut writer, mut events) = (server.client(), server.client());
    events.send("subscribe __keyevent@0__:set");
    read_until(&mut events, ":1");
    for n in 0..10 {
        assert_eq!(writer.ask(&format!("set reply{n} v")), "+OK");
        assert!(is_there_after_a_cut(&fs, &format!("reply{n}")));
        read_until(&mut events, &format!("reply{n}"));
        // Whoever heard of it, before its reply was read.
        writer.send(&format!("set event{n} v"));
        read_until(&mut events, &format!("event{n}"));
        assert!(is_there_after_a_cut(&fs, &format!("event{n}")));
        assert_eq!(writer.line(), "+OK");
    }
}

#[test]
fn power_failure_loses_acknowledged_writes_without_sync() {
    // So the test above can fail: it is the sync that keeps it, not the file system.
    let fs = MemFs::new();
    let server = server(fs.clone(), "appendfsync no");
    let mut writer = server.client();
    assert_eq!(writer.ask("set k v"), "+OK");
    assert!(!is_there_after_a_cut(&fs, "k"));
    assert_eq!(writer.ask("save"), "+OK");
    assert!(is_there_after_a_cut(&fs, "k"));
}

#[test]
fn failed_sync_is_reported_and_only_durable_keys_are_served() {
    for (lost, is_old_served) in [("hset h f lost", true), ("swapdb 0 1", false), ("flushall", false)] {
        let fs = FaultFs::new(MemFs::new());
        let mut server = server(fs.clone(), "appendfsync always");
        let (mut writer, mut listener) = (server.client(), server.client());
        assert_eq!([writer.ask("set old xyz"), writer.ask("hset h f v")], ["+OK", ":1"]);
        listener.send("subscribe c");
        read_until(&mut listener, ":1");
        fs.add_rule(Rule::new(Op::Flush, IoErrorKind::Other));
        assert!(writer.ask(lost).starts_with("-MISCONF a sync failed"));

        let mut client = server.client();
        let replies = client.pipeline("ping\r\npublish c m");
        assert!(replies[0].starts_with("-MISCONF") && replies[1] == ":1", "{replies:?}");
        read_until(&mut listener, "m");
        let info = client.ask("info");
        assert!(info.contains("aof_last_write_status:err") && info.contains("nokv_storage_error:"), "{info}");
        assert_eq!(client.pipeline("strlen old\r\nstrlen old") == [":3", ":3"], is_old_served, "{lost}");
        client.pipeline("multi\r\nhlen h");
        for refused in ["exec", "hget h f", "exists old h", "keys *", "dbsize", "set a b", "waitaof 1 0 0"] {
            assert!(client.ask(refused).starts_with("-MISCONF"), "{refused} after {lost}");
        }
        server.stop = None;
        assert!(server.thread.take().unwrap().join().is_ok());
    }
}
