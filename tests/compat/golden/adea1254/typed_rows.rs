//! The tables in `typed.tar.gz`, for the program that wrote them and the tests that read them. Never change a
//! row.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;
use std::ops::Bound;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use nokv_db::typed::Key;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

pub trait Value: Serialize + DeserializeOwned + Debug {}

impl<T: Serialize + DeserializeOwned + Debug> Value for T {}

pub trait Visitor {
    /// Visits one table. `rows` is in key order.
    fn table<K: Key + Debug, T: Value>(&mut self, name: &str, rows: Vec<(K, T)>);

    fn keys<K: Key + Debug>(&mut self, name: &str, keys: impl IntoIterator<Item = K>) {
        self.table(&format!("key.{name}"), keys.into_iter().zip(0u32..).collect());
    }

    fn values<T: Value>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        self.table(&format!("value.{name}"), (0u32..).zip(values).collect());
    }
}

pub fn visit_all(visitor: &mut impl Visitor) {
    keys(visitor);
    scalars(visitor);
    collections(visitor);
    standard_types(visitor);
    structs(visitor);
    enums(visitor);
}

#[derive(Debug)]
struct Date(i16, u16);

impl Key for Date {
    fn type_name() -> String {
        "Date".to_owned()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        (self.0, self.1).encode(out);
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        Key::decode(input).map(|(year, day)| Self(year, day))
    }
}

/// The numbers that fit `T`, on both sides of each boundary between integer types or CBOR heads.
fn integers<T: TryFrom<i128> + Ord>(max: T) -> BTreeSet<T> {
    let bounds =
        [0, 7, 8, 15, 16, 31, 32, 63, 64, 100].map(|bits| 1i128 << bits).into_iter().chain([24, i128::MAX]);
    bounds.flat_map(|n| [-n - 1, -n, n - 1, n]).filter_map(|n| n.try_into().ok()).chain([max]).collect()
}

fn keys(visitor: &mut impl Visitor) {
    macro_rules! integer_tables {
        ($($int:ident),*) => {$(
            visitor.table(stringify!($int), integers($int::MAX).into_iter().map(|n| (n, n)).collect());
        )*};
    }
    integer_tables!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);
    visitor.keys("usize", [0usize, 1 << 31]);
    visitor.keys("isize", [-70_000isize, 0, 1]);
    visitor.keys("bool", [false, true]);
    visitor.keys("string", ["", "\0", "a", "a\0", "a\0b", "ab", "é", "🦀"].map(String::from));
    visitor.keys("bytes", [vec![], vec![0u8], vec![0, 0], vec![0, 255], vec![255; 300]]);
    visitor.keys("array", [[0u8; 16], [255; 16]]);
    visitor.keys("single", [(1u8,)]);
    visitor.keys("nested", [(("a".to_owned(), 5i8), true), (("a\0".to_owned(), -5), false)]);
    visitor.keys("eight", [(1u8, -2i16, 3u32, -4i64, true, "six".to_owned(), vec![7u8, 0], [8u8; 2])]);
    visitor.keys("custom", [Date(-44, 74), Date(1815, 344)]);
    visitor.keys("empty", [0u8; 0]);
}

/// Both sides of each boundary between CBOR heads.
const LENGTHS: [usize; 7] = [0, 23, 24, 255, 256, 65_535, 65_536];

fn scalars(visitor: &mut impl Visitor) {
    visitor.values("unit", [()]);
    visitor.values("bool", [false, true]);
    visitor.values("char", ['\0', 'a', 'é', '€', char::MAX]);
    // A float is stored in the shortest exact form, which has 16, 32 or 64 bits.
    let halves = [0.0, -0.0, 1.5, 65_504.0, 1.0 / 16_777_216.0, f32::INFINITY, f32::NEG_INFINITY, f32::NAN];
    let singles = [&halves[..], &[1.1, 65_505.0, f32::MAX, f32::MIN_POSITIVE, f32::from_bits(1)]].concat();
    visitor.values("f64", singles.iter().copied().map(f64::from).chain([1.1, f64::MIN, f64::from_bits(1)]));
    visitor.values("f32", singles);
    visitor.values("string", LENGTHS.map(|length| "x".repeat(length)));
    visitor.values("unicode", ["\0é€🦀".repeat(1000)]);
    // Unlike a `Vec<u8>`, a `CString` is serialized as a byte string.
    visitor.values("bytes", LENGTHS.map(|length| CString::new(vec![255; length]).unwrap()));
    visitor.values("option", [None, Some(0u8)]);
}

/// Serialized as an array of indefinite length.
#[derive(Debug, Deserialize)]
struct UnknownLength(Vec<u16>);

impl Serialize for UnknownLength {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().filter(|_| true))
    }
}

fn collections(visitor: &mut impl Visitor) {
    visitor.values("byte-vector", LENGTHS.map(|length| (0..=255u8).cycle().take(length).collect::<Vec<_>>()));
    visitor.values("nested", [vec![vec![], vec![Some(-1i32), None]]]);
    visitor.values("array", [([0u8; 0], [200u8; 32])]);
    visitor.values("tuple", [((1u8,), -2i64, "three".to_owned(), ((), 4.5f32))]);
    visitor.values("set", [BTreeSet::from(['a', 'b'])]);
    visitor.values(
        "map",
        [0, 23, 24, 256].map(|length| (0..length).map(|n: i16| (-n, n)).collect::<BTreeMap<_, _>>()),
    );
    visitor.values("compound-map-keys", [BTreeMap::from([((None, false), 1u8), ((Some('a'), true), 2)])]);
    visitor.values("unknown-length", [(UnknownLength(vec![1, 1000]), UnknownLength(vec![]), 7u8)]);
}

fn standard_types(visitor: &mut impl Visitor) {
    // The form of an address depends on `Serializer::is_human_readable`.
    let addresses = [IpAddr::from([192, 0, 2, 1]), Ipv6Addr::LOCALHOST.into()];
    visitor.values("address", addresses.map(|ip| (ip, SocketAddr::new(ip, 6380))));
    visitor.values("time", [(Duration::MAX, UNIX_EPOCH + Duration::from_millis(1_700_000_000_123))]);
    visitor.values("result", [Ok(()), Err("failed".to_owned())]);
    visitor.values("range", [(1..2u8, 3..=4u8, [Bound::Unbounded, Bound::Included(5u8)])]);
    visitor.values(
        "wrappers",
        [(NonZeroU32::MAX, PhantomData::<u8>, PathBuf::from("a/b"), Box::<str>::from("c"))],
    );
}

#[derive(Debug, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, Serialize, Deserialize)]
struct Empty {}

#[derive(Debug, Serialize, Deserialize)]
struct Newtype(u64);

#[derive(Debug, Serialize, Deserialize)]
struct Pair(i8, char);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct User {
    full_name: String,
    #[serde(rename = "a field name of more than 23 bytes: é")]
    id: Newtype,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<f32>,
    manager: Option<Box<User>>,
}

fn user() -> User {
    let manager = User { full_name: "Ada".to_owned(), id: Newtype(u64::MAX), score: None, manager: None };
    User { full_name: "Bob".to_owned(), id: Newtype(2), score: Some(0.5), manager: Some(Box::new(manager)) }
}

/// Serialized as a map of indefinite length.
#[derive(Debug, Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    user: User,
    #[serde(flatten)]
    rest: BTreeMap<String, External>,
}

fn structs(visitor: &mut impl Visitor) {
    visitor.values("struct-kinds", [(Unit, Empty {}, Newtype(1), Pair(-1, 'x'))]);
    visitor.values("struct", [user()]);
    let rest = [("a".to_owned(), External::Unit), ("é".repeat(3000), External::Tuple(1, true))].into();
    visitor.values("flattened", [Flattened { user: user(), rest }]);
}

#[derive(Debug, Serialize, Deserialize)]
enum External {
    Unit,
    Newtype(Option<u8>),
    Tuple(u8, bool),
    Struct { n: i128 },
    EmptyTuple(),
    EmptyStruct {},
    Next(Box<External>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Internal {
    Unit,
    Newtype(User),
    Struct { n: i64, bytes: Vec<u8>, inner: External },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
enum Adjacent {
    Unit,
    Newtype(User),
    Tuple(u8, bool),
    Struct { n: u128 },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    List(Vec<Untagged>),
    Bytes(CString),
    Struct { n: u8 },
}

fn enums(visitor: &mut impl Visitor) {
    let external = [
        External::Unit,
        External::Newtype(None),
        External::Newtype(Some(1)),
        External::Tuple(2, true),
        External::Struct { n: i128::MIN },
        External::EmptyTuple(),
        External::EmptyStruct {},
        // The deepest value that can be stored.
        (0..128).fold(External::Unit, |rest, _| External::Next(Box::new(rest))),
    ];
    visitor.values("external", external);
    let fields = Internal::Struct { n: i64::MIN, bytes: vec![0, 255], inner: External::Newtype(Some(1)) };
    visitor.values("internal", [Internal::Unit, Internal::Newtype(user()), fields]);
    let fields = Adjacent::Struct { n: u128::MAX };
    visitor
        .values("adjacent", [Adjacent::Unit, Adjacent::Newtype(user()), Adjacent::Tuple(1, false), fields]);
    let untagged = [
        Untagged::Null,
        Untagged::Bool(true),
        Untagged::Unsigned(u64::MAX),
        Untagged::Signed(i64::MIN),
        Untagged::Float(1.0),
        Untagged::Text("text".to_owned()),
        Untagged::List(vec![Untagged::Unsigned(1), Untagged::List(vec![])]),
        Untagged::Bytes(c"\xff".into()),
        Untagged::Struct { n: 1 },
    ];
    visitor.values("untagged", untagged);
}
