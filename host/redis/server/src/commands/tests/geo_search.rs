use crate::testing::{Bench, events};

/// Places in New York.
fn new_york() -> Bench {
    let mut bench = Bench::new();
    let added = bench.run(
        "GEOADD nyc -73.9454966 40.747533 lic -73.9733487 40.7648057 park -73.9903085 40.7362513 union -74.0131604 \
         40.7126674 wtc -73.7858139 40.6428986 jfk -73.9375699 40.7498929 q4 -73.9564142 40.7480973 4545",
    );
    assert_eq!(added, ":7");
    bench
}

#[test]
fn members_are_found_around_a_place_or_a_member() {
    new_york().script(
        r#"
        > GEORADIUS nyc -73.9798091 40.7598464 3 km ASC
        [park 4545 union]
        > GEORADIUS_RO nyc -73.9798091 40.7598464 3 km WITHDIST ASC
        [[park 0.7750] [4545 2.3651] [union 2.7697]]
        > GEORADIUS nyc -73.9798091 40.7598464 10 km COUNT 3
        [park 4545 union]
        > GEORADIUS nyc -73.9798091 40.7598464 10 km COUNT 3 ANY
        [wtc union park]
        > GEORADIUS nyc -73.9798091 40.7598464 10 km COUNT 3 ANY ASC
        [park union wtc]
        > GEORADIUS nyc -73.9798091 40.7598464 10 km COUNT 2 DESC
        [wtc q4]
        > GEORADIUSBYMEMBER nyc wtc 7 km
        [wtc union park 4545 lic]
        > GEORADIUSBYMEMBER_RO nyc wtc 7 km COUNT 1 WITHCOORD WITHHASH
        [[wtc :1791873972053020 [-74.0131625533104 40.712667181451216]]]
        > GEOSEARCH nyc FROMLONLAT -73.9798091 40.7598464 BYBOX 6 6 km ASC WITHDIST
        [[park 0.7750] [4545 2.3651] [union 2.7697] [lic 3.1991]]
        > GEOSEARCH nyc FROMMEMBER wtc BYBOX 14 14 km
        [wtc union park 4545 lic q4]
        > GEOSEARCH none FROMMEMBER wtc BYRADIUS 14 km
        []
        "#,
    );
}

#[test]
fn geo_search_stores_its_results() {
    let mut bench = new_york();
    let listener = bench.listen("Ezg");
    bench.script(
        r#"
        > GEORADIUS nyc -73.9798091 40.7598464 3 km STORE to
        :3
        > ZRANGE to 0 -1 WITHSCORES
        [union 1791875485187452 park 1791875761332224 4545 1791875796750882]
        > GEORADIUSBYMEMBER nyc park 3 km STOREDIST to COUNT 2
        :2
        > ZRANGE to 0 -1
        [park 4545]
        > GEOSEARCHSTORE to nyc FROMMEMBER park BYRADIUS 0 m STOREDIST
        :1
        > ZSCORE to park
        0
        > GEOSEARCHSTORE to nyc FROMLONLAT 0 0 BYRADIUS 1 m
        :0
        > EXISTS to
        :0
        > GEORADIUSBYMEMBER missing park far junk
        []
        > COMMAND GETKEYS GEORADIUS nyc 1 1 3 km STORE a STOREDIST b
        [nyc a b]
        > COMMAND GETKEYS GEORADIUSBYMEMBER nyc store 3 km WITHDIST
        [nyc]
        > COMMAND GETKEYS GEOSEARCHSTORE to nyc FROMMEMBER a BYRADIUS 1 m
        [to nyc]
        "#,
    );
    assert_eq!(events(&listener), "georadiusstore to, georadiusstore to, geosearchstore to, del to");
}

#[test]
fn invalid_geo_search_options_are_rejected() {
    new_york().script(
        r#"
        > GEOSEARCH nyc FROMLONLAT 1 1 FROMMEMBER wtc BYBOX 6 6 km
        -ERR syntax error
        > GEOSEARCH nyc BYBOX 3 3 km ASC DESC WITHHASH
        -ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH
        > GEOSEARCH nyc FROMLONLAT 1 1 BYRADIUS 3 km BYBOX 3 3 km
        -ERR syntax error
        > GEOSEARCH nyc FROMLONLAT 1 1 ASC DESC WITHHASH
        -ERR exactly one of BYRADIUS and BYBOX can be specified for GEOSEARCH
        > GEOSEARCH nyc FROMLONLAT 1 1 BYBOX 6 6 km STOREDIST
        -ERR syntax error
        > GEOSEARCH nyc FROMMEMBER nobody BYBOX 6 6 km
        -ERR could not decode requested zset member
        > GEORADIUS nyc 1 1 10 km ANY ASC
        -ERR the ANY argument requires COUNT argument
        > GEORADIUS nyc 1 1 10 km COUNT
        -ERR syntax error
        > GEORADIUS nyc 1 1 10 km COUNT 0
        -ERR COUNT must be > 0
        > GEORADIUS nyc 1 1 -1 km
        -ERR radius cannot be negative
        > GEORADIUS nyc 1 1 x km
        -ERR need numeric radius
        > GEORADIUS nyc 1 1 1 km STORE
        -ERR syntax error
        > GEORADIUS_RO nyc 1 1 1 km STORE to
        -ERR syntax error
        > GEORADIUS nyc 1 1 1 km STORE to WITHDIST
        -ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options
        > GEOSEARCHSTORE to nyc FROMLONLAT 1 1 BYRADIUS 1 km WITHHASH
        -ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options
        "#,
    );
}
