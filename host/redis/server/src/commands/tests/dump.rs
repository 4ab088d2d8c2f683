use crate::testing::Bench;

#[test]
fn values_are_restored() {
    Bench::new().script(
        r#"
        > RESTORE s 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2"
        +OK
        > RESTORE s 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2"
        -BUSYKEY Target key name already exists.
        > RESTORE s -1 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" REPLACE
        -ERR Invalid TTL value, must be >= 0
        > RESTORE s 1000000 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" REPLACE
        +OK
        > TTL s
        :1000
        > GET s
        abc
        > RESTORE t 99999999999999 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" ABSTTL
        +OK
        > PEXPIRETIME t
        :99999999999999
        > RESTORE u 1 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" ABSTTL
        +OK
        > EXISTS u
        :0
        > RESTORE u 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" IDLETIME 1 FREQ 1
        -ERR syntax error
        > RESTORE u 0 "\x00\x03\x61\x62\x63\x0a\x00\xd9\xac\x30\x3d\x41\x72\xa2\xe2" FREQ 256
        -ERR Invalid FREQ value, must be >= 0 and <= 255
        > RESTORE u 0 abc
        -ERR DUMP payload version or checksum are wrong
        > RESTORE u 0 "\x00\x03abcd\x09\x00\x00\x00\x00\x00\x00\x00\x00\x00"
        -ERR DUMP payload version or checksum are wrong
        > RESTORE m 0 "\x0b\x0e\x02\x00\x00\x00\x03\x00\x00\x00\x03\x00\x05\x00\x09\x00\x0a\x00\xac\x54\x1f\x79\x99\x74\xe2\x6f"
        +OK
        > TYPE m
        +set
        > COPY m n
        :1
        > SORT n
        [3 5 9]
        > DUMP none
        nil
        "#,
    );
}

/// A payload of a list, as Redis packs it: one node, a listpack of `count` zeros, LZF.
fn zeros(count: usize) -> Vec<u8> {
    let bytes = 7 + 2 * count;
    let long = |len: usize| [&[0x80], &(len as u32).to_be_bytes()[..]].concat();
    let mut packed = [&[7], &(bytes as u32).to_le_bytes()[..], &[0xff, 0xff, 0, 1]].concat();
    let left = bytes - 1 - 8;
    packed.extend(std::iter::repeat_n([0xe0, 255, 1], left / 264).flatten());
    packed.extend(std::iter::repeat_n([1, 0, 1], left % 264 / 2).flatten());
    packed.extend([0, 0xff]);
    let body = [&[18, 1, 2, 0xc3], &long(packed.len())[..], &long(bytes), &packed, &[11, 0]].concat();
    let crc = nokv_redis_data::rdb::crc::crc64(&body);
    [&body[..], &crc.to_le_bytes()].concat()
}

fn restore(bench: &mut Bench, payload: &[u8]) -> String {
    let client = bench.client.clone();
    bench.server.request(&client, &[b"RESTORE", b"l", b"0", payload]);
    crate::testing::replies(&client)
}

/// 4 million elements in 91 KB took 400 MB and 6 s. Half a million are taken; more than the payload's size
/// may hold are refused before anything is stored.
#[test]
fn a_small_payload_of_many_elements_is_bounded() {
    let mut bench = Bench::new();
    let many = zeros(4_000_000);
    assert!((90_000..92_000).contains(&many.len()), "{}", many.len());
    assert_eq!(
        restore(&mut bench, &many),
        "-ERR Bad data format: the payload has more elements than its size may hold (1048576, plus 8 for each byte)"
    );
    assert_eq!(bench.run("DBSIZE"), ":0");
    assert_eq!(restore(&mut bench, &zeros(100_000)), "+OK");
    assert_eq!(bench.run("LLEN l"), ":100000");
    assert_eq!(bench.run("LRANGE l 99998 -1"), "[0 0]");
}
