//! Values: types that change, types that are wrong, and bytes that are not values.

use std::collections::BTreeMap;

use nokv_db::{ErrorKind, Result};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{kind, open};

/// Stores `value`, and reads it as a `New`.
fn read_as<New: Serialize + DeserializeOwned, Old: Serialize + DeserializeOwned>(value: &Old) -> Result<New> {
    let db = open();
    db.open_table::<u8, Old>("t")?.insert(1, value)?;
    Ok(db.open_table::<u8, New>("t")?.get(1)?.expect("the row"))
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    age: u8,
    fax: Vec<u8>,
}

fn ada() -> User {
    User { name: "Ada".to_owned(), age: 36, fax: vec![1] }
}

#[test]
fn a_struct_can_gain_lose_rename_and_widen_fields() -> Result<()> {
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Person {
        age: i64,
        #[serde(alias = "name")]
        full_name: String,
        email: Option<String>,
        #[serde(default)]
        logins: u32,
    }
    let person = Person { age: 36, full_name: "Ada".to_owned(), ..Person::default() };
    assert_eq!(read_as::<Person, _>(&ada())?, person);
    Ok(())
}

#[test]
fn an_enum_can_gain_and_reorder_variants() -> Result<()> {
    #[derive(Debug, Serialize, Deserialize)]
    enum Old {
        Open,
        Paid(u8),
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Lost,
        Paid(u8),
        Open,
    }
    assert_eq!(read_as::<Vec<New>, _>(&[Old::Open, Old::Paid(1)])?, [New::Open, New::Paid(1)]);
    assert_eq!(kind(read_as::<Old, _>(&New::Lost)), ErrorKind::WrongType);
    Ok(())
}

#[test]
fn wrong_value_types_are_errors() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Order {
        total: u32,
    }
    assert_eq!(kind(read_as::<String, _>(&1)), ErrorKind::WrongType);
    assert_eq!(kind(read_as::<u8, _>(&256)), ErrorKind::WrongType);
    assert_eq!(kind(read_as::<u64, _>(&-1)), ErrorKind::WrongType);
    assert_eq!(kind(read_as::<u64, _>(&1.0)), ErrorKind::WrongType);
    assert_eq!(kind(read_as::<(u8, u8), _>(&(1, 2, 3))), ErrorKind::WrongType);
    assert_eq!(kind(read_as::<Vec<(u8,)>, _>(&[(1, [2]), (3, [4])])), ErrorKind::WrongType);
    let error = read_as::<Order, _>(&ada()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongType);
    let message = error.to_string();
    assert!(message.starts_with(r#"table t: the value of key "\x01\x01" is not of type "#), "{message}");
    assert!(message.ends_with("Order: missing field `total`"), "{message}");
}

#[test]
fn an_iterator_reports_each_wrong_row_and_continues() -> Result<()> {
    let db = open();
    let table = db.open_table::<u8, u8>("t")?;
    table.insert(1, &1)?;
    db.open_table::<u8, String>("t")?.insert(2, "two")?;
    db.set_cf(db.cf("table.t").unwrap(), [1, 3, 3], [3])?;
    table.insert(4, &4)?;
    let rows: Vec<_> = table.iter()?.map(|row| row.map_err(|error| error.kind())).collect();
    assert_eq!(rows, [Ok((1, 1)), Err(ErrorKind::WrongType), Err(ErrorKind::WrongType), Ok((4, 4))]);
    Ok(())
}

#[test]
fn values_that_need_a_self_describing_format_or_a_large_buffer_round_trip() -> Result<()> {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Login {
            #[serde(flatten)]
            user: User,
        },
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Extra {
        #[serde(flatten)]
        fields: BTreeMap<String, u8>,
    }
    assert_eq!(read_as::<Event, _>(&Event::Login { user: ada() })?, Event::Login { user: ada() });
    let extra = Extra { fields: [("é".repeat(10_000), 1)].into() };
    assert_eq!(read_as::<Extra, _>(&extra)?, extra);
    Ok(())
}

#[test]
fn a_value_that_could_not_be_read_is_not_stored() -> Result<()> {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum List {
        End,
        Next(Box<List>),
        #[serde(skip)]
        Secret,
    }
    let list = |depth| (0..depth).fold(List::End, |rest, _| List::Next(Box::new(rest)));
    let table = open().open_table::<u8, List>("t")?;
    table.insert(1, &list(128))?;
    assert_eq!(kind(table.insert(1, &list(129))), ErrorKind::InvalidArgument);
    assert_eq!(kind(table.insert(1, &List::Secret)), ErrorKind::InvalidArgument);
    assert_eq!(table.get(1)?, Some(list(128)));
    let wide = vec![vec![1u8]; 1000];
    assert_eq!(read_as::<Vec<Vec<u8>>, _>(&wide)?, wide);
    Ok(())
}

#[test]
fn huge_lengths_and_deep_nesting_are_errors() -> Result<()> {
    let db = open();
    let (strings, lists) = (db.open_table::<u8, String>("t")?, db.open_table::<u8, Vec<User>>("t")?);
    let huge = |head| [&[head][..], &[0x7f; 8]].concat();
    // A list of one user, with an unknown field that is nested deeply.
    let deep = [&b"\x81\xa1\x61x"[..], &[0x81; 100_000], &[0]].concat();
    for bytes in [vec![], huge(0x5b), huge(0x7b), huge(0x9b), huge(0xbb), deep] {
        db.set_cf(db.cf("table.t").unwrap(), [1, 1], &bytes)?;
        assert_eq!([kind(strings.get(1)), kind(lists.get(1))], [ErrorKind::WrongType; 2]);
    }
    Ok(())
}

#[test]
fn a_changed_byte_gives_a_value_or_wrong_type() -> Result<()> {
    let db = open();
    let table = db.open_table::<u8, User>("t")?;
    table.insert(1, &ada())?;
    let cf = db.cf("table.t").unwrap();
    let valid = db.get_cf(cf, [1, 1])?.unwrap().to_vec();
    proptest!(|(at in 0..valid.len(), byte: u8, is_cut: bool)| {
        let mut bytes = valid.clone();
        bytes[at] = byte;
        bytes.truncate(if is_cut { at + 1 } else { valid.len() });
        db.set_cf(cf, [1, 1], &bytes)?;
        if let Err(error) = table.get(1) {
            prop_assert_eq!(error.kind(), ErrorKind::WrongType);
        }
    });
    Ok(())
}
