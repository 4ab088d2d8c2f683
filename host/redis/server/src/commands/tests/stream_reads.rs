use crate::resp::reply::Protocol;
use crate::server::clients::client::ClientRef;
use crate::testing::{Bench, replies};

fn waiting(bench: &mut Bench, command: &str) -> ClientRef {
    let client = bench.connect();
    assert_eq!(bench.run_as(&client, command), "");
    assert!(client.borrow().blocked.is_some());
    client
}

#[test]
fn xread_reads_each_stream_after_its_id() {
    let mut bench = Bench::new();
    bench.script(
        "
        > xadd a 1 f 1
        1-0
        > xadd a 2 f 2
        2-0
        > xadd b 1 g 3
        1-0
        > xread streams a b 1 0
        [[a [[2-0 [f 2]]]] [b [[1-0 [g 3]]]]]
        > xread count 1 streams a b 0 1
        [[a [[1-0 [f 1]]]]]
        > xread count 5 streams a none b + + +
        [[a [[2-0 [f 2]]]] [b [[1-0 [g 3]]]]]
        > xread streams a $
        nil
        > xread count 1 streams a
        -ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.
        > xread streams a >
        -ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.
        > xread group g c streams a 0
        -ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.
        > xread block -1 streams a 0
        -ERR timeout is negative
        > command getkeys xread count 1 streams a b 0 1
        [a b]
        > command getkeys xreadgroup group streams c block 0 noack streams a >
        [a]
        ",
    );
    bench.speak(Protocol::V3);
    assert_eq!(bench.run("xread streams a 1"), "%[a [[2-0 [f 2]]]]");
}

#[test]
fn readers_wait_for_new_entries() {
    let mut bench = Bench::new();
    bench.run("xadd s 5 a b");
    let new = waiting(&mut bench, "xread block 0 streams s other $ 0");
    let late = waiting(&mut bench, "xread block 0 streams s 7");
    bench.script(
        "
        > del s
        :1
        > xadd s 3 a 1
        3-0
        > xadd s 6 a 2
        6-0
        > xadd s 8 a 3
        8-0
        ",
    );
    assert_eq!(replies(&new), "[[s [[6-0 [a 2]]]]]");
    assert_eq!(replies(&late), "[[s [[8-0 [a 3]]]]]");
    assert!(bench.server.state.clients.common.waiting.is_empty());
    bench.script(
        "
        > multi
        +OK
        > xread block 0 streams s $
        +QUEUED
        > exec
        [nil]
        ",
    );
}

#[test]
fn consumers_of_a_group_share_new_entries() {
    let mut bench = Bench::new();
    bench.run("xgroup create s g $ mkstream");
    let first = waiting(&mut bench, "xreadgroup group g a block 0 streams s >");
    let second = waiting(&mut bench, "xreadgroup group g b block 0 noack streams s >");
    bench.script(
        "
        > xadd s 1 f 1
        1-0
        > xadd s 2 f 2
        2-0
        > xpending s g
        [:1 1-0 1-0 [[a 1]]]
        > xreadgroup group g a streams s 0
        [[s [[1-0 [f 1]]]]]
        > xreadgroup group g b streams s 0
        [[s []]]
        > xdel s 1
        :1
        > xreadgroup group g a streams s 0
        [[s [[1-0 nil]]]]
        > xreadgroup group g a streams s $
        -ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.
        > xreadgroup group g a streams s s > >
        nil
        ",
    );
    assert_eq!(replies(&first), "[[s [[1-0 [f 1]]]]]");
    assert_eq!(replies(&second), "[[s [[2-0 [f 2]]]]]");
}

/// Whatever ends the group ends the wait: each of these, with what the consumer is told.
#[test]
fn consumer_gets_an_error_when_its_group_is_deleted() {
    let gone = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    for (command, told) in [
        ("del s", gone),
        ("set s v", wrong),
        ("xgroup destroy s g", gone),
        ("flushdb", gone),
        ("flushall", gone),
        ("swapdb 0 5", gone),
        ("rename s t", gone),
    ] {
        let mut bench = Bench::new();
        bench.run("xgroup create s g $ mkstream");
        let alone = waiting(&mut bench, "xread block 0 streams s $");
        let consumer = waiting(&mut bench, "xreadgroup group g a block 0 streams s >");
        bench.run(command);
        assert_eq!(replies(&consumer), told, "{command}");
        assert_eq!(replies(&alone), "", "{command}");
        assert!(consumer.borrow().blocked.is_none());
    }
}

/// Asking again writes nothing, so those who wait do not wake each other.
#[test]
fn consumer_stays_blocked_when_another_takes_the_entry() {
    let mut bench = Bench::new();
    bench.run("xgroup create s g $ mkstream");
    let clients: Vec<_> = ["a", "b"]
        .map(|name| waiting(&mut bench, &format!("xreadgroup group g {name} block 0 streams s >")))
        .into();
    bench.run("xgroup create s other $");
    bench.run("xadd s 1 a 1");
    assert_eq!(replies(&clients[0]), "[[s [[1-0 [a 1]]]]]");
    assert_eq!(replies(&clients[1]), "");
    assert_eq!(bench.run("xinfo groups s").matches("consumers :2").count(), 1);
}
