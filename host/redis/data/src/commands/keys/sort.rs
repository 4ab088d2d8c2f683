//! `SORT` and `SORT_RO`.

use std::cmp::Ordering;

use super::transfer::Filling;
use crate::commands::args::{check_name, integer, is};
use crate::commands::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::store::backend::Table;
use crate::store::effects::Class;
use crate::store::keyspace::part_of;
use nokv_core::formats::redis::{COLLECTION_PREFIX_BYTES, Kind};

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "sort",
        arity: -2,
        flags: Flags::WRITE.and(Flags::GROWS).and(Flags::MOVABLE_KEYS),
        keys: Keys::FirstAndStore,
        handler: sort,
        summary: "Orders a collection's elements by their values or by other keys.",
        usage: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE \
                destination]",
        ..Command::NEW
    },
    Command {
        name: "sort_ro",
        arity: -2,
        flags: Flags::READ.and(Flags::MOVABLE_KEYS),
        keys: Keys::ONE,
        handler: sort,
        since: "7.0.0",
        summary: "Like SORT, without the STORE option.",
        usage: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]",
        ..Command::NEW
    },
];

/// Length of the score that precedes the member in a score index key.
const SCORE_BYTES: usize = 8;

/// The arguments of `LIMIT`.
#[derive(Clone, Copy)]
struct Limit {
    start: i64,
    count: i64,
}

struct Options<'a> {
    by: Option<&'a [u8]>,
    get: Vec<&'a [u8]>,
    limit: Option<Limit>,
    is_descending: bool,
    is_alpha: bool,
    store: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &[&'a [u8]], may_store: bool) -> Answer<Self> {
        let mut of = Self {
            by: None,
            get: Vec::new(),
            limit: None,
            is_descending: false,
            is_alpha: false,
            store: None,
        };

        loop {
            rest = match rest {
                [] => return Ok(of),
                [word, after @ ..] if is(word, "asc") => {
                    of.is_descending = false;
                    after
                }
                [word, after @ ..] if is(word, "desc") => {
                    of.is_descending = true;
                    after
                }
                [word, after @ ..] if is(word, "alpha") => {
                    of.is_alpha = true;
                    after
                }
                [word, start, count, after @ ..] if is(word, "limit") => {
                    of.limit = Some(Limit { start: integer(start)?, count: integer(count)? });
                    after
                }
                [word, key, after @ ..] if may_store && is(word, "store") => {
                    check_name(key)?;
                    of.store = Some(key);
                    after
                }
                [word, pattern, after @ ..] if is(word, "by") => {
                    of.by = Some(pattern);
                    after
                }
                [word, pattern, after @ ..] if is(word, "get") => {
                    of.get.push(pattern);
                    after
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
    }

    /// The range of `len` elements that `LIMIT` selects.
    fn part(&self, len: usize) -> std::ops::Range<usize> {
        let Limit { start, count } = self.limit.unwrap_or(Limit { start: 0, count: -1 });
        let start = usize::try_from(start.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        start..start.saturating_add(count).min(len)
    }
}

/// Checks that the user may read all keys if there are `BY` or `GET` patterns, which can read any key.
fn check_patterns(call: &Call<'_>, options: &Options<'_>) -> Answer<()> {
    let by_keys = options.by.is_some_and(|by| by.contains(&b'*'));
    if !by_keys && options.get.is_empty() {
        return Ok(());
    }
    if call.host.may_read_any_key(call.args) {
        return Ok(());
    }
    Err(Fail::of(if by_keys {
        "ERR BY option of SORT denied due to insufficient ACL permissions."
    } else {
        "ERR GET option of SORT denied due to insufficient ACL permissions."
    }))
}

fn sort(call: &mut Call<'_>) -> Answer<Reply> {
    let mut options = Options::parse(&call.args[2..], call.command.name == "sort")?;
    check_patterns(call, &options)?;

    let found = call.read(call.args[1])?;
    let kind = match &found {
        Some(found) if !matches!(found.kind, Kind::List | Kind::Set | Kind::SortedSet) => {
            return Err(Fail::WRONG_TYPE);
        }
        Some(found) => found.kind,
        None => Kind::List,
    };

    // A `BY` pattern without `*` gives all elements the same weight, so sorting is skipped.
    let mut is_sorted = options.by.is_none_or(|by| by.contains(&b'*'));
    if !is_sorted && kind == Kind::Set && options.store.is_some() {
        // Sets are unordered, so sort anyway to make the stored result deterministic.
        is_sorted = true;
        options.is_alpha = true;
        options.by = None;
    }

    let mut elements = Vec::new();
    if let Some(found) = found {
        let collection = call.keys.collection_of(call.db, call.args[1], &found)?;
        let table = if kind == Kind::SortedSet { Table::Scores } else { Table::Elements };
        let has_order = kind != Kind::Set;
        let reverse = has_order && !is_sorted && options.is_descending;
        let (lower, upper) = collection.bounds(table);
        let mut cursor = if has_order {
            call.keys.scan_elements(&collection, table, (&lower, &upper), reverse)?
        } else {
            call.keys.all_elements(&collection)?
        };

        let len = usize::try_from(collection.head.count).unwrap_or(usize::MAX);
        let wanted = if is_sorted { len } else { options.part(len).end };
        while elements.len() < wanted && cursor.advance()? {
            let element = match kind {
                Kind::List => cursor.entry()?.value.into_vec(),
                Kind::SortedSet => {
                    let key = cursor.key();
                    key.get(COLLECTION_PREFIX_BYTES + SCORE_BYTES..).unwrap_or_default().to_vec()
                }
                _ => part_of(cursor.key()).to_vec(),
            };
            call.keys.budget().work_item(element.len())?;
            elements.push(element);
        }
    }

    let part = options.part(elements.len());
    if is_sorted {
        elements = in_order(call, elements, &options)?;
    }

    let mut given = Vec::new();
    for element in elements.drain(part) {
        if options.get.is_empty() {
            // The element's memory is already charged to the budget; only its reply bytes are new.
            if options.store.is_none() {
                call.keys.budget().reply_bytes(0, element.len())?;
            }
            given.push(Some(element));
            continue;
        }
        for pattern in &options.get {
            let found = look_up(call, pattern, &element)?;
            let bytes = found.as_ref().map_or(0, Vec::len);
            let budget = call.keys.budget();
            if options.store.is_some() { budget.work_item(bytes) } else { budget.reply_item(bytes) }?;
            given.push(found);
        }
    }

    match options.store {
        None => Ok(Reply::Array(given.into_iter().map(Reply::bulk_or_nil).collect())),
        Some(to) => store(call, to, given),
    }
}

/// Stores a list in place of what the key held.
fn store(call: &mut Call<'_>, to: &[u8], given: Vec<Option<Vec<u8>>>) -> Answer<Reply> {
    let len = given.len();
    let slot = call.keys.metadata_slot(call.db, to)?;
    let was_there = call.keys.replace(&slot)?;
    if len > 0 {
        let mut list = Filling::new(call.keys, call.db, to, Kind::List);
        for element in given {
            list.push(call.keys, element.unwrap_or_default())?;
        }
        list.finish(call.keys, 0)?;
        call.event(Class::LIST, "sortstore", to);
    } else if was_there {
        call.event(Class::GENERIC, "del", to);
    }
    Ok(Reply::count(len))
}

/// An element's sort key.
enum Weight {
    Number(f64),
    Text(Option<Vec<u8>>),
}

/// Sorts `elements` by their own values, or by the weights that `BY` looks up.
fn in_order(call: &mut Call<'_>, elements: Vec<Vec<u8>>, options: &Options<'_>) -> Answer<Vec<Vec<u8>>> {
    let mut weighted = Vec::with_capacity(elements.len());
    for element in elements {
        let by = match options.by {
            None => Some(element.clone()),
            Some(by) => look_up(call, by, &element)?,
        };
        let weight = if options.is_alpha {
            call.keys.budget().work(by.as_ref().map_or(0, Vec::len))?;
            Weight::Text(by)
        } else {
            Weight::Number(by.as_deref().map_or(Ok(0.0), number)?)
        };
        weighted.push((weight, element));
    }

    let compare = |(a, of_a): &(Weight, Vec<u8>), (b, of_b): &(Weight, Vec<u8>)| match (a, b) {
        (Weight::Number(a), Weight::Number(b)) => {
            a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| of_a.cmp(of_b))
        }
        (Weight::Text(a), Weight::Text(b)) => a.cmp(b),
        _ => Ordering::Equal,
    };
    if options.is_descending {
        weighted.sort_by(|a, b| compare(b, a));
    } else {
        weighted.sort_by(compare);
    }
    Ok(weighted.into_iter().map(|(_, element)| element).collect())
}

fn number(text: &[u8]) -> Answer<f64> {
    let wrong = || Fail::of("ERR One or more scores can't be converted into double");
    // Like `strtod`, accept leading whitespace and treat an empty string as 0.
    let text = std::str::from_utf8(text).map_err(|_| wrong())?.trim_ascii_start();
    if text.is_empty() {
        return Ok(0.0);
    }
    text.parse().ok().filter(|number: &f64| !number.is_nan()).ok_or_else(wrong)
}

/// Resolves a pattern for an element: `weight_*` reads a string, `object_*->field` a hash field, and `#` is
/// the element itself.
fn look_up(call: &mut Call<'_>, pattern: &[u8], element: &[u8]) -> Answer<Option<Vec<u8>>> {
    if pattern == b"#" {
        return Ok(Some(element.to_vec()));
    }
    call.keys.budget().read_again(pattern.len())?;

    let Some(star) = pattern.iter().position(|b| *b == b'*') else { return Ok(None) };
    let before = &pattern[..star];
    let behind = &pattern[star + 1..];
    let arrow = behind.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < behind.len());
    let (behind, field) = match arrow {
        Some(at) => (&behind[..at], Some(&behind[at + 2..])),
        None => (behind, None),
    };
    let key = [before, element, behind].concat();

    // Each key read adds a commit precondition, whose memory must be charged.
    call.keys.charge_pending()?;
    let Some(found) = call.read(&key)? else { return Ok(None) };
    match (field, found.kind) {
        (None, Kind::String) => Ok(Some(found.value.into_vec())),
        (Some(field), Kind::Hash) => {
            check_name(field)?;
            let hash = call.keys.collection_of(call.db, &key, &found)?;
            let element = hash.element(field);
            let stored = call.keys.get_element(&hash, field)?;
            call.keys.budget().note_read(&element, stored.as_ref().map_or(0, |stored| stored.value.len()))?;
            let is_over = call.keys.is_field_over(&hash, field)?;
            if is_over {
                return Ok(None);
            }
            Ok(stored.map(|stored| stored.value.into_vec()))
        }
        _ => Ok(None),
    }
}
