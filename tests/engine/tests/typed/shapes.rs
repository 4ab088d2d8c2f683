//! A table returns each value that it accepted.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr};

use nokv_db::{ErrorKind, WriteBatch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{kind, open};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    With { field: T },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Field<T> {
    field: T,
}

/// Checks the round trip, and returns the stored bytes.
#[track_caller]
fn stored<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) -> Vec<u8> {
    let db = open();
    let table = db.open_table::<u8, T>("t").unwrap();
    table.insert(1, &value).unwrap();
    assert_eq!(table.get(1).unwrap(), Some(value));
    db.get_cf(db.cf("table.t").unwrap(), [1, 1]).unwrap().unwrap().to_vec()
}

#[track_caller]
fn is_refused<T: Serialize + DeserializeOwned>(value: T) {
    let db = open();
    let table = db.open_table::<u8, T>("t").unwrap();
    assert_eq!(kind(table.in_batch(&mut WriteBatch::new()).insert(1, &value)), ErrorKind::InvalidArgument);
    assert_eq!(kind(db.transaction(|tx| table.in_tx(tx).insert(1, &value))), ErrorKind::InvalidArgument);
}

#[test]
fn shapes_that_serde_buffers_round_trip() {
    let field = IpAddr::from([10, 0, 0, 1]);
    assert_eq!(stored(Tagged::With { field }), b"\xff{\"type\":\"With\",\"field\":\"10.0.0.1\"}");
    stored(Tagged::With {
        field: (Ok::<(), u8>(()), PhantomData::<u8>, 1.234_567_890_123_456_7e-300, 0.1f32),
    });
}

#[test]
fn shapes_that_cbor_would_change_silently_round_trip() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Host {
        Address(Ipv4Addr),
        Other(Vec<u8>),
    }
    stored(Host::Address(Ipv4Addr::LOCALHOST));
    stored(Flat { inner: Some(Field { field: Ipv4Addr::LOCALHOST }) });
}

#[test]
fn hash_maps_and_sets_stay_in_cbor() {
    let map: HashMap<u8, HashSet<u8>> = (0..20).map(|key| (key, (0..key).collect())).collect();
    assert_eq!(stored(map)[0], 0xa0 + 20);
}

#[test]
fn values_that_no_encoding_returns_are_refused() {
    is_refused(vec![Some(None::<u8>)]);
    is_refused(Tagged::With { field: u128::MAX });
    is_refused(Flat { inner: Some(Field { field: u128::MAX }) });
    is_refused(Tagged::With { field: (Ipv4Addr::LOCALHOST, Some(f64::NAN)) });
}

#[test]
fn a_type_may_drop_fields_on_purpose() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Row {
        id: u128,
        #[serde(skip_deserializing)]
        cached: u8,
    }
    let table = open().open_table::<u8, Row>("t").unwrap();
    table.insert(1, &Row { id: u128::MAX, cached: 1 }).unwrap();
    assert_eq!(table.get(1).unwrap(), Some(Row { id: u128::MAX, cached: 0 }));
    let with_address =
        |cached| (Row { id: 1, cached }, Flat { inner: Some(Field { field: Ipv4Addr::LOCALHOST }) });
    let table = open().open_table::<u8, (Row, Flat<_>)>("t").unwrap();
    table.insert(1, &with_address(1)).unwrap();
    assert_eq!(table.get(1).unwrap(), Some(with_address(0)));
}
