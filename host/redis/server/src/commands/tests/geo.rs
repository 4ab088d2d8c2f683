use crate::resp::reply::Protocol;
use crate::testing::{Bench, events};

#[test]
fn geo_scores_match_redis() {
    let mut bench = Bench::new();
    bench.script(
        r#"
        > GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
        :2
        > ZRANGE s 0 -1 WITHSCORES
        [Palermo 3479099956230698 Catania 3479447370796909]
        > GEOPOS s Palermo none
        [[13.361389338970184 38.1155563954963] nil]
        > GEOHASH s Palermo none
        [sqc8b49rny0 nil]
        > GEODIST s Palermo Catania
        166274.1516
        > GEODIST s Palermo Catania ft
        545518.8700
        > GEODIST s Palermo Palermo
        0.0000
        > GEODIST s Palermo none
        nil
        > GEODIST none Palermo Catania
        nil
        > GEOADD e 180 85.05112878 ne -180 -85.05112878 sw
        :2
        > ZSCORE e ne
        13510798882111488
        > GEOPOS e ne sw
        [[180 85.05112878] [-179.99999731779099 -85.05112751263943]]
        > GEOHASH e ne sw
        [bp05b5048p0 00bh0hbj200]
        "#,
    );
    bench.speak(Protocol::V3);
    assert_eq!(bench.run("GEOPOS s Palermo"), "[[,13.361389338970184 ,38.1155563954963]]");
}

#[test]
fn geoadd_takes_the_options_of_zadd() {
    let mut bench = Bench::new();
    let listener = bench.listen("Ez");
    bench.script(
        r#"
        > GEOADD k XX 1 1 a
        :0
        > GEOADD k NX 1 1 a
        :1
        > GEOADD k NX CH 2 2 a
        :0
        > GEOADD k XX CH 2 2 a
        :1
        > GEOADD k XX NX 2 2 a
        -ERR syntax error
        > GEOADD k 1 1 a 2
        -ERR syntax error
        > GEOADD k NX CH XX
        -ERR syntax error
        > GEOADD k 1 1 a x 1 b
        -ERR value is not a valid float
        > GEOADD k 181 0 a
        -ERR invalid longitude,latitude pair 181.000000,0.000000
        > GEODIST k a a parsec
        -ERR unsupported unit provided. please use M, KM, FT, MI
        > SET s 1
        +OK
        > GEOPOS s a
        -WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
    assert_eq!(events(&listener), "zadd k, zadd k");
}
