use std::collections::BTreeSet;

use nokv_vfs_mem::MemFs;

use crate::store::backend::Table;
use crate::testing::{Bench, events, keyspace};

/// The rows of elements, of field expiries, and of the expiry index.
fn rows(bench: &mut Bench) -> [usize; 3] {
    [Table::Elements, Table::Scores, Table::Expiries].map(|table| {
        let mut cursor = bench.server.keys.txn().backend().scan(table, &[], None, false).expect("a scan");
        std::iter::from_fn(|| cursor.advance().expect("a row").then_some(())).count()
    })
}

/// Runs active expiry to its end, and returns the number of transactions.
fn expire(bench: &mut Bench) -> usize {
    (1..1000).find(|_| bench.server.expire_due(256).expect("a step")).expect("an end")
}

/// A server that deletes nothing after reads, so that expired fields stay stored.
fn replica(mut bench: Bench) -> Bench {
    bench.server.state.config.replicated.master = Some(("m".to_owned(), 1));
    bench
}

fn fill(bench: &mut Bench, options: &str, prefix: &str, count: usize) {
    let pairs: String = (0..count).map(|n| format!(" {prefix}{n} v")).collect();
    assert_eq!(bench.run(&format!("HSETEX h {options} FIELDS {count}{pairs}")), ":1");
}

#[test]
fn expiries_are_set_read_and_removed() {
    Bench::new().script(
        "> HSET h a 1 b 2 c 3
        :3
        > HPEXPIREAT h 5000000000001 FIELDS 3 a a z
        [:1 :1 :-2]
        > HEXPIRETIME h FIELDS 3 a b z
        [:5000000001 :-1 :-2]
        > HPEXPIREAT h 5000000000001 GT FIELDS 2 a b
        [:0 :0]
        > HPEXPIREAT h 5000000000001 XX LT FIELDS 2 a b
        [:0 :0]
        > HEXPIRE h 1000 FIELDS 2 a b NX
        [:0 :1]
        > HINCRBY h a 1
        :2
        > HSETEX h KEEPTTL FXX FIELDS 1 a 5
        :1
        > HSET h b 2
        :0
        > HPEXPIRETIME h FIELDS 2 a b
        [:5000000000001 :-1]
        > OBJECT ENCODING h
        listpackex
        > HPERSIST h FIELDS 3 a a z
        [:1 :-1 :-2]
        > HSETEX h FNX FIELDS 2 n 1 a 1
        :0
        > HSETEX h NX FIELDS 1 n 1
        :0
        > HGETEX h EX 0 FIELDS 2 a a
        [5 nil]
        > HEXPIRE h 0 FIELDS 1 b
        [:2]
        > HEXPIRE h 1 FIELDS 2 c
        -ERR wrong number of arguments
        > HPEXPIREAT h 70368744177664 FIELDS 1 c
        -ERR invalid expire time in 'hpexpireat' command
        > HGETDEL h FIELDS 2 c c
        [3 nil]
        > EXISTS h
        :0",
    );
}

#[test]
fn every_read_hides_expired_fields_that_are_still_stored() {
    let mut bench = Bench::new();
    for line in
        ["HSET h b 2", "HSETEX h EX 100 FIELDS 2 a 1 c 3", "HSETEX g EX 100 FIELDS 1 a 1", "RPUSH l h"]
    {
        bench.run(line);
    }
    let mut bench = replica(bench);
    bench.pass(100_000);
    bench.script(
        "> HMGET h a b c
        [nil 2 nil]
        > HLEN h
        :1
        > HGETALL h
        [b 2]
        > HSCAN h 0
        [0 [b 2]]
        > HSCAN h 0 NOVALUES
        [0 [b]]
        > HRANDFIELD h -3 WITHVALUES
        [b 2 b 2 b 2]
        > HRANDFIELD h 3
        [b]
        > HTTL h FIELDS 2 a b
        [:-2 :-1]
        > SORT_RO l BY nosort GET *->a GET *->b
        [nil 2]
        > EXISTS g
        :0",
    );
    expire(&mut bench);
    assert_eq!(rows(&mut bench), [5, 6, 2], "a replica deletes nothing");
}

#[test]
fn fields_expire_in_the_background_with_events() {
    let mut bench = Bench::new();
    let listener = bench.listen("EA");
    bench.run("HSETEX h EX 100 FIELDS 2 a 1 b 2");
    bench.run("HGETEX h EX 200 FIELDS 1 b");
    assert_eq!(events(&listener), "hset h, hexpire h, hexpire h");
    bench.pass(100_000);
    expire(&mut bench);
    assert_eq!((events(&listener).as_str(), rows(&mut bench)), ("hexpired h", [1, 2, 1]));
    bench.pass(100_000);
    expire(&mut bench);
    assert_eq!((events(&listener).as_str(), rows(&mut bench)), ("hexpired h, del h", [0, 0, 0]));
    assert_eq!(bench.run("DBSIZE"), ":0");
}

#[test]
fn many_fields_expire_in_bounded_steps() {
    let mut bench = Bench::new();
    fill(&mut bench, "EX 100", "old", 3000);
    fill(&mut bench, "", "live", 2);
    bench.pass(100_000);
    bench.server.state.config.active_expire = false;
    // A write deletes a few on its way, and meets one of the others.
    assert_eq!(bench.run("HINCRBY h old999 7"), ":7");
    assert!((2800..3000).contains(&rows(&mut bench)[0]));
    bench.server.state.config.active_expire = true;
    assert!(expire(&mut bench) >= 3);
    assert_eq!(rows(&mut bench), [3, 0, 0]);
    assert_eq!(bench.run("HTTL h FIELDS 1 old999"), "[:-1]");
}

#[test]
fn a_field_added_at_the_earliest_time_is_not_skipped() {
    let mut bench = Bench::new();
    bench.run("HSETEX h PXAT 5000000000000 FIELDS 3 m 1 n 1 o 1");
    bench.run("HSET h m 2");
    bench.run("HSETEX h PXAT 5000000000000 FIELDS 1 a 1");
    bench.pass(5_000_000_000_000);
    expire(&mut bench);
    assert_eq!(rows(&mut bench), [1, 0, 0]);
}

#[test]
fn random_fields_are_live_and_varied() {
    let mut bench = Bench::new();
    fill(&mut bench, "EX 100", "old", 300);
    fill(&mut bench, "", "live", 300);
    let mut bench = replica(bench);
    bench.pass(100_000);
    for count in [20_i32, -20, 300] {
        let reply = bench.run(&format!("HRANDFIELD h {count}"));
        let fields: Vec<&str> = reply.trim_matches(['[', ']']).split(' ').collect();
        assert_eq!(fields.len(), count.unsigned_abs() as usize);
        assert!(fields.iter().all(|field| field.starts_with("live")), "{reply}");
        assert!(fields.iter().collect::<BTreeSet<_>>().len() >= count.max(10) as usize, "{reply}");
    }
}

#[test]
fn expiries_follow_their_hash_and_leave_no_rows() {
    let mut bench = Bench::new();
    let lines = [
        "HSETEX h EX 100 FIELDS 1 a 1",
        "HSET h b 2",
        "COPY h copied",
        "COPY h moved",
        "MOVE moved 1",
        "COPY h deleted",
        "DEL deleted",
        "COPY h early",
        "EXPIRE early 50",
        "COPY h late",
        "EXPIRE late 150",
        "EXPIRE h 50",
        "PERSIST h",
        "RENAME h renamed",
    ];
    for line in lines {
        assert!(matches!(&bench.run(line)[..], ":1" | "+OK"), "{line}");
    }
    assert!(bench.run("INFO keyspace").contains("db0:keys=4,expires=2,"));
    bench.pass(100_000);
    expire(&mut bench);
    assert_eq!(rows(&mut bench), [4, 0, 1]);
    assert_eq!(bench.run("DBSIZE"), ":3");
}

#[test]
fn a_recount_ignores_the_rows_of_field_expiries() {
    let fs = MemFs::new();
    Bench::on(keyspace(&fs)).run("HSETEX h EX 100 FIELDS 1 a 1");
    let mut bench = Bench::on(keyspace(&fs));
    assert_eq!(bench.run("DBSIZE"), ":1");
    bench.pass(100_000);
    expire(&mut bench);
    assert_eq!(rows(&mut bench), [0, 0, 0]);
}

#[test]
fn a_writable_replica_deletes_only_its_own_fields() {
    let mut bench = Bench::new();
    bench.run("HSETEX h EX 50 FIELDS 1 masters 1");
    let mut bench = replica(bench);
    bench.server.state.config.replicated.is_read_only = false;
    assert_eq!(bench.run("HSETEX h EX 100 FIELDS 1 own 1"), ":1");
    bench.pass(100_000);
    expire(&mut bench);
    assert_eq!(rows(&mut bench), [1, 2, 1]);
}

#[test]
fn all_rdb_types_are_restored_and_dumped_again() {
    const TIME: [u8; 8] = 5_000_000_000_000_u64.to_le_bytes();
    let listpack =
        [b"\x1d\x1d\0\0\0\x06\0\x81a\x02\x01\x01\xf4", &TIME[..], b"\t\x81b\x02\x02\x01\0\x01\xff"].concat();
    let table = [b"\x18", &TIME[..], b"\x02\x01\x01a\x011\0\x01b\x012"].concat();
    let valkey = |time: &[u8]| [b"\x96\x02\x01a\x011", time, b"\x01b\x012", &[0xff; 8]].concat();
    let early =
        [&b"\x16\x02\x81"[..], &5_000_000_000_000_u64.to_be_bytes(), b"\x01a\x011\0\x01b\x012"].concat();
    let mut bench = Bench::new();
    let restore = |bench: &mut Bench, body: &[u8]| {
        let payload = nokv_redis_data::rdb::payload(body.to_vec());
        let escaped: String = payload.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        bench.run(&format!("RESTORE h 0 \"{escaped}\" REPLACE"))
    };
    let dump = |bench: &mut Bench, target: &str| {
        assert_eq!(bench.run(&format!("CONFIG SET nokv-rdb-target {target}")), "+OK");
        let client = bench.client.clone();
        bench.server.request(&client, &[b"DUMP", b"h"]);
        let out = std::mem::take(&mut client.borrow_mut().output.buffer);
        out[5..out.len() - 2].to_vec()
    };
    let packed = [[b"\x17", &listpack[..]].concat(), [b"\x19", &TIME[..], &listpack].concat()];
    for body in packed.into_iter().chain([early, table.clone(), valkey(&TIME)]) {
        for cut in 1..body.len() {
            assert_eq!(restore(&mut bench, &body[..cut]), "-ERR Bad data format");
        }
        assert_eq!(restore(&mut bench, &body), "+OK");
        assert_eq!(dump(&mut bench, "redis"), nokv_redis_data::rdb::payload(table.clone()));
        assert_eq!(dump(&mut bench, "valkey"), nokv_redis_data::rdb::payload(valkey(&TIME)));
    }
    assert_eq!(restore(&mut bench, &valkey(&i64::MAX.to_le_bytes())), "+OK");
    assert_eq!(bench.run("HPEXPIRETIME h FIELDS 1 a"), "[:70368744177663]");
}
