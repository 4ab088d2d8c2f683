//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.

use std::collections::BTreeSet;

use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::server::clients::client::Queue;
use crate::server::clients::subscriptions::Watched;
use crate::store::backend::{Table, Unchanged};

const CONTROL: Flags =
    Flags::FAST.and(Flags::LOADING).and(Flags::STALE).and(Flags::NO_SCRIPT).and(Flags::ALLOW_BUSY);

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "multi",
        arity: 1,
        flags: CONTROL.and(Flags::KEYLESS),
        handler: multi,
        group: "transactions",
        since: "1.2.0",
        summary: "Begins queuing commands for EXEC.",
        ..Command::NEW
    },
    Command {
        name: "exec",
        arity: 1,
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::NO_SCRIPT).and(Flags::SKIP_SLOWLOG),
        handler: exec,
        group: "transactions",
        since: "1.2.0",
        summary: "Runs the queued commands atomically, unless a watched key has changed.",
        ..Command::NEW
    },
    Command {
        name: "discard",
        arity: 1,
        flags: CONTROL.and(Flags::KEYLESS),
        handler: discard,
        group: "transactions",
        since: "2.0.0",
        summary: "Drops the queued commands and leaves MULTI.",
        ..Command::NEW
    },
    Command {
        name: "watch",
        arity: -2,
        flags: CONTROL,
        keys: Keys::ALL,
        handler: watch,
        group: "transactions",
        since: "2.2.0",
        summary: "Makes the next EXEC fail if any of these keys changes first.",
        usage: "key [key ...]",
        ..Command::NEW
    },
    Command {
        name: "unwatch",
        arity: 1,
        flags: CONTROL.and(Flags::KEYLESS),
        handler: unwatch,
        group: "transactions",
        since: "2.2.0",
        summary: "Cancels every WATCH of this connection.",
        ..Command::NEW
    },
];

fn multi(call: &mut Call<'_>) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    if client.queue.is_some() {
        return Err(Fail::of("ERR MULTI calls can not be nested"));
    }
    client.queue = Some(Queue::default());
    Ok(Reply::Ok)
}

fn discard(call: &mut Call<'_>) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    if client.queue.take().is_none() {
        return Err(Fail::of("ERR DISCARD without MULTI"));
    }
    client.watched.clear();
    Ok(Reply::Ok)
}

/// The `EXEC` handler. The dispatcher runs a queued transaction itself, so it calls this only for `EXEC`
/// without `MULTI`.
fn exec(_: &mut Call<'_>) -> Answer<Reply> {
    Err(Fail::of("ERR EXEC without MULTI"))
}

fn watch(call: &mut Call<'_>) -> Answer<Reply> {
    if call.client.borrow().queue.is_some() {
        return Err(Fail::of("ERR WATCH inside MULTI is not allowed"));
    }
    call.state.clients.has_watches = true;
    let table = Table::Keys(call.keys.space(call.db));
    let since = call.pin_watches()?;
    let mut client = call.client.borrow_mut();
    let mut new: BTreeSet<&[u8]> = call.args[1..].iter().copied().collect();
    for watched in client.watched.iter().filter(|watched| watched.db == call.db) {
        new.remove(&watched.condition.key[..]);
    }
    for key in &call.args[1..] {
        if new.remove(key) {
            let existed = call.keys.holds(call.db, key)?;
            let condition = Unchanged { table, key: key.to_vec(), since };
            client.watched.push(Watched { db: call.db, condition, existed, is_dirty: false });
        }
    }
    Ok(Reply::Ok)
}

fn unwatch(call: &mut Call<'_>) -> Answer<Reply> {
    call.client.borrow_mut().watched.clear();
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    /// A key, field or member that is too long is the error of its command; the others of the transaction are
    /// done.
    #[test]
    fn oversized_name_fails_only_its_own_command() {
        let long = "n".repeat(65_501);
        let error = "-ERR key, member or field is longer than 65500 bytes";
        for command in [
            "SET LONG 2",
            "GET LONG",
            "MSET a 1 LONG 2",
            "SADD s 1 LONG",
            "SREM s LONG",
            "SMOVE s t LONG",
            "SISMEMBER s LONG",
            "HSET h f 1 LONG 2",
            "HSETNX h LONG 1",
            "HINCRBY h LONG 1",
            "HINCRBYFLOAT h LONG 1",
            "HDEL h f LONG",
            "ZADD z 1 a 2 LONG",
            "ZINCRBY z 1 LONG",
            "ZREM z a LONG",
            "RENAME s LONG",
            "COPY s LONG",
            "SUNIONSTORE LONG s",
            "SORT s BY nosort STORE LONG",
            "LMOVE l LONG LEFT LEFT",
            "BITOP NOT LONG x1",
            "ZRANGESTORE LONG z 0 -1",
            "DEL s LONG",
        ] {
            let mut bench = Bench::new();
            for set_up in ["SADD s m", "HSET h f v", "ZADD z 1 a", "RPUSH l e", "SET x1 0"] {
                bench.run(set_up);
            }
            let before = bench.run("DBSIZE");
            let command = command.replace("LONG", &long);
            assert_eq!(bench.run(&command), error, "{command:.30}");
            for line in ["MULTI", "SET x1 1", &command, "SET x2 2"] {
                bench.run(line);
            }
            assert_eq!(bench.run("EXEC"), format!("[+OK {error} +OK]"), "{command:.30}");
            assert_eq!(bench.run("MGET x1 x2"), "[1 2]");
            // The collection headers match the stored elements.
            for (line, reply) in [
                ("SMEMBERS s", "[m]"),
                ("HGETALL h", "[f v]"),
                ("ZRANGE z 0 -1 WITHSCORES", "[a 1]"),
                ("LRANGE l 0 -1", "[e]"),
                ("SCARD s", ":1"),
                ("HLEN h", ":1"),
                ("ZCARD z", ":1"),
                ("LLEN l", ":1"),
                ("EXISTS a t", ":0"),
            ] {
                assert_eq!(bench.run(line), reply, "{command:.30}");
            }
            bench.run("DEL x2");
            assert_eq!(bench.run("DBSIZE"), before);
        }
    }
}
