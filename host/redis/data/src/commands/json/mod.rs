//! RedisJSON-compatible commands that get, set and delete documents and paths.

pub mod arrays;
pub mod values;

use std::collections::{BTreeMap, BTreeSet};

use super::args::is;
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply};
use crate::budget::Budget;
use crate::resp::reply::Protocol;
use crate::store::effects::Class;
use crate::store::keyspace::Slot;
use crate::types::json::{
    self, DEPTH_MAX, Path, Precision, Printer, Style, Value, Work, at_mut, is_too_deep, parsed_bytes,
    type_name,
};
use nokv_core::formats::redis::Kind;

pub(super) const GROWS: Flags = Flags::WRITE.and(Flags::GROWS);
pub(super) const JSON: Command = Command { keys: Keys::ONE, group: "json", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "json.del",
        arity: -2,
        flags: Flags::WRITE,
        handler: del,
        summary: "Removes what a path matches from a JSON document.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.forget",
        arity: -2,
        flags: Flags::WRITE,
        handler: del,
        summary: "Another name for JSON.DEL.",
        usage: "key [path]",
        ..JSON
    },
    Command {
        name: "json.get",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: get,
        summary: "Reads a JSON document, or parts of it, as text.",
        usage: "key [NOESCAPE] [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]",
        ..JSON
    },
    Command {
        name: "json.merge",
        arity: 4,
        flags: GROWS,
        handler: merge,
        since: "2.6.0",
        summary: "Applies a merge patch at a path of a JSON document.",
        usage: "key path value",
        ..JSON
    },
    Command {
        name: "json.mget",
        arity: -3,
        flags: Flags::READ_VALUES,
        keys: Keys::Range { first: 1, last: -2, step: 1 },
        handler: mget,
        summary: "Reads the same path from several JSON documents.",
        usage: "key [key ...] path",
        ..JSON
    },
    Command {
        name: "json.mset",
        arity: -4,
        flags: GROWS,
        keys: Keys::Range { first: 1, last: -1, step: 3 },
        handler: mset,
        since: "2.6.0",
        summary: "Writes to several JSON documents atomically.",
        usage: "key path value [key path value ...]",
        ..JSON
    },
    Command {
        name: "json.set",
        arity: -4,
        flags: GROWS,
        handler: set,
        summary: "Writes a JSON document, or the parts that a path matches.",
        usage: "key path value [NX | XX] [FPHA <BF16 | FP16 | FP32 | FP64>]",
        ..JSON
    },
    Command {
        name: "json.type",
        arity: -2,
        flags: Flags::READ_VALUES,
        handler: type_of,
        summary: "Names the JSON type of each match of a path.",
        usage: "key [path]",
        ..JSON
    },
];

/// The error for a missing key.
pub(super) const NO_KEY: Fail = Fail::of("ERR could not perform this operation on a key that doesn't exist");
/// Upper bound on the memory of a parsed path, per byte of its text.
const PARSED_PATH_BYTES: usize = 100;
const ONLY_ROOT: Fail = Fail::of("ERR new objects must be created at the root");

/// Parses an optional path argument. The default is the root in legacy syntax.
///
/// # Errors
/// The path is invalid.
pub(super) fn path(arg: Option<&&[u8]>) -> Answer<Path> {
    json::parse(arg.copied().unwrap_or(b"."))
}

/// Parses a path and charges its memory, for commands that take many paths.
fn charged_path(call: &mut Call<'_>, arg: &[u8]) -> Answer<Path> {
    let path = json::parse(arg)?;
    call.keys.budget().work(arg.len() * PARSED_PATH_BYTES)?;
    Ok(path)
}

/// A parsed JSON argument.
pub(super) struct Given {
    pub(super) value: Value,
    /// Memory usage of each copy.
    pub(super) bytes: usize,
}

/// Parses an argument.
///
/// # Errors
/// The argument is not valid JSON or needs too much memory.
pub(super) fn value(call: &mut Call<'_>, arg: &[u8]) -> Answer<Given> {
    call.keys.budget().spend(arg.len() * PARSE_EFFORT)?;
    let bytes = parsed_bytes(arg);
    // Charge only the memory that parsing adds to the request's own bytes.
    call.keys.budget().work(bytes - arg.len())?;
    let value = serde_json::from_slice(arg).map_err(|error| Fail::text(format!("ERR {error}")))?;
    Ok(Given { value, bytes })
}

/// The document of a key, and the length of its text.
///
/// # Errors
/// A storage operation failed, or a key has the wrong type.
pub(super) fn document(call: &mut Call<'_>, key: &[u8]) -> Answer<Option<(Value, usize)>> {
    let Some(found) = call.read(key)? else { return Ok(None) };
    call.keys.budget().note_value(found.value.len());
    call.keys.budget().spend(found.value.len() * PARSE_EFFORT)?;
    Ok(Some((stored(found.kind, &found.value)?, found.value.len())))
}

/// Creates the step and memory limits for updating the document in `slot`.
pub(super) fn work_on<'b>(call: &'b mut Call<'_>, slot: &Slot<'_>) -> Work<'b> {
    Work::new(call.keys.budget(), text_len(slot))
}

fn text_len(slot: &Slot<'_>) -> usize {
    slot.found.as_ref().map_or(0, |found| found.value.len())
}

fn stored(kind: Kind, text: &[u8]) -> Answer<Value> {
    if kind != Kind::Json {
        return Err(Fail::WRONG_TYPE);
    }
    serde_json::from_slice(text).map_err(|_| Fail::of("ERR storage: a stored JSON document is damaged"))
}

/// Looks up a key and parses its document for an update.
///
/// # Errors
/// As [`document`].
pub(super) fn to_change<'k>(call: &mut Call<'_>, key: &'k [u8]) -> Answer<(Slot<'k>, Option<Value>)> {
    let slot = call.keys.slot(call.db, key)?;
    call.keys.budget().spend(2 * text_len(&slot) * PARSE_EFFORT)?;
    let root = slot.found.as_ref().map(|found| stored(found.kind, &found.value)).transpose()?;
    Ok((slot, root))
}

/// Stores a modified document and emits `event`.
///
/// # Errors
/// A storage operation failed, or the document is too deep or too large.
pub(super) fn save(call: &mut Call<'_>, slot: Slot<'_>, root: &Value, event: &'static str) -> Answer<()> {
    let text = text_to_store(call, &slot, root)?;
    let key = slot.key;
    let expires_at = slot.expires_at();
    call.keys.put_as(slot, Kind::Json, text, expires_at)?;
    call.event(Class::MODULE, event, key);
    Ok(())
}

/// The CPU cost of parsing or serializing one byte. See [`crate::budget::Budget::spend`].
const PARSE_EFFORT: usize = 8;
const TOO_DEEP: Fail = Fail::of("ERR the document would have too many levels");

/// Serializes a document for storage. Fails if later commands could not parse it.
fn text_to_store(call: &mut Call<'_>, slot: &Slot<'_>, root: &Value) -> Answer<Vec<u8>> {
    if is_too_deep(root, DEPTH_MAX) {
        return Err(TOO_DEEP);
    }
    let mut text = Vec::new();
    json::print(root, &Style::default(), &mut text);
    // Check the size only on growth, so that a document that already exceeds a limit can still shrink.
    if text.len() > text_len(slot) {
        check_size(call, &text)?;
    }
    Ok(text)
}

/// Refuses a document that is too long, or that later commands would lack the memory to parse.
pub(super) fn check_size(call: &mut Call<'_>, text: &[u8]) -> Answer<()> {
    /// Upper bound on the ratio of a parsed document's memory to the length of its text.
    const PARSED_FACTOR_MAX: usize = 512;
    call.check_string_length(text.len())?;
    let most = call.session.settings.request_bytes_max;
    if text.len() > most / PARSED_FACTOR_MAX
        && parsed_bytes(text) - text.len() > most
        && !call.session.is_master
    {
        return Err(call.keys.budget().refuse_memory("the parsed document"));
    }
    Ok(())
}

/// The error for a legacy path without a match.
pub(super) fn missing(path: &Path) -> Fail {
    let start = if path.text.starts_with(['.', '[']) { "$" } else { "$." };
    Fail::text(format!("ERR Path '{start}{}' does not exist", path.text.trim_end_matches('.')))
}

/// Whether [`put`] may add missing values, and replace existing ones.
struct PutMode {
    adds: bool,
    replaces: bool,
}

/// Replaces a path's matches or, without any, adds the member that it names. Returns whether anything was
/// set.
fn put(
    root: &mut Value,
    path: &Path,
    new: &Given,
    PutMode { adds, replaces }: PutMode,
    work: &mut Work<'_>,
) -> Answer<bool> {
    let places = path.locate_within(root, work)?;
    if !places.is_empty() {
        if !replaces {
            return Ok(false);
        }

        charge_copies(new, places.len(), work)?;
        for place in &places {
            // `JSON.MSET` checks the depth only after all its updates, so bound the nesting that builds up
            // until then.
            if place.len() > DEPTH_MAX {
                return Err(TOO_DEEP);
            }
            if let Some(old) = at_mut(root, place) {
                *old = new.value.clone();
            }
        }
        return Ok(true);
    }

    let places = if adds { path.places_to_add(root)? } else { Vec::new() };
    for (place, name) in &places {
        if place.len() > DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        if let Some(Value::Object(members)) = at_mut(root, place) {
            members.insert(name.clone(), new.value.clone());
        }
    }
    Ok(!places.is_empty())
}

/// Charges the copies of an argument, before they are made. The first was charged when it was parsed.
fn charge_copies(of: &Given, copies: usize, work: &mut Work<'_>) -> Answer<()> {
    work.budget.work(of.bytes.saturating_mul(copies.saturating_sub(1)))
}

fn set(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let mut adds = true;
    let mut replaces = true;
    let mut precision = None;
    let mut options = args[4..].iter();
    while let Some(word) = options.next() {
        if is(word, "nx") && adds && replaces {
            replaces = false;
        } else if is(word, "xx") && adds && replaces {
            adds = false;
        } else if is(word, "fpha") {
            let name = options.next().ok_or(Fail::SYNTAX)?;
            precision = Some(Precision::named(name).ok_or(Fail::of("ERR invalid FPHA type"))?);
        } else {
            return Err(Fail::SYNTAX);
        }
    }

    let path = json::parse(args[2])?;
    let mut new = value(call, args[3])?;
    if let Some(precision) = precision {
        // Rounding prints and parses each number several times.
        call.keys.budget().spend(8 * args[3].len() * PARSE_EFFORT)?;
        precision.apply(&mut new.value)?;
    }

    let (slot, root) = to_change(call, args[1])?;
    let root = match root {
        None if !adds => return Ok(Reply::Nil),
        None if !path.is_root() => return Err(ONLY_ROOT),
        None => new.value,
        Some(mut root) => {
            if !put(&mut root, &path, &new, PutMode { adds, replaces }, &mut work_on(call, &slot))? {
                return Ok(Reply::Nil);
            }
            root
        }
    };
    save(call, slot, &root, "json.set")?;
    Ok(Reply::Ok)
}

fn mset(call: &mut Call<'_>) -> Answer<Reply> {
    let (threes, rest) = call.args[1..].as_chunks::<3>();
    if !rest.is_empty() {
        return Err(Fail::arity(call.command.name));
    }

    let mut by_key: BTreeMap<&[u8], Vec<(usize, Path, Given)>> = BTreeMap::new();
    for (nth, [key, path, text]) in threes.iter().enumerate() {
        super::args::check_name(key)?;
        by_key.entry(key).or_default().push((nth, charged_path(call, path)?, value(call, text)?));
    }

    // Each document is parsed once, and all are finished before the first is stored: an error changes
    // nothing.
    let mut texts = BTreeMap::new();
    let mut has_changed = vec![false; threes.len()];
    for (key, changes) in by_key {
        let (slot, root) = to_change(call, key)?;
        if root.is_none() && !changes.iter().any(|(_, path, _)| path.is_root()) {
            return Err(ONLY_ROOT);
        }
        let mut root = root.unwrap_or(Value::Null);
        let sent: usize = changes.iter().map(|(nth, ..)| threes[*nth][2].len()).sum();
        let mut work = Work::new(call.keys.budget(), text_len(&slot) + sent);
        for (nth, path, new) in &changes {
            has_changed[*nth] = put(&mut root, path, new, PutMode { adds: true, replaces: true }, &mut work)?;
        }

        if changes.iter().any(|(nth, ..)| has_changed[*nth]) {
            let text = text_to_store(call, &slot, &root)?;
            call.keys.budget().work_item(text.len().saturating_sub(sent))?;
            texts.insert(key, text);
        }
    }

    for ([key, ..], _) in threes.iter().zip(has_changed).filter(|(_, has_changed)| *has_changed) {
        if let Some(text) = texts.remove(key) {
            let slot = call.keys.slot(call.db, key)?;
            let expires_at = slot.expires_at();
            call.keys.put_as(slot, Kind::Json, text, expires_at)?;
        }
        call.event(Class::MODULE, "json.mset", key);
    }
    Ok(Reply::Ok)
}

fn merge(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let path = json::parse(args[2])?;
    let patch = value(call, args[3])?;
    let (slot, root) = to_change(call, args[1])?;
    let Some(mut root) = root else {
        if !path.is_root() {
            return Err(ONLY_ROOT);
        }
        // As in RedisJSON, a new document keeps the members of the patch that are null.
        save(call, slot, &patch.value, "json.merge")?;
        return Ok(Reply::Ok);
    };

    let mut work = work_on(call, &slot);
    let places = path.locate_within(&root, &mut work)?;
    charge_copies(&patch, places.len(), &mut work)?;
    for place in &places {
        if let Some(old) = at_mut(&mut root, place) {
            json::merge(old, patch.value.clone());
        }
    }

    if places.is_empty()
        && !put(&mut root, &path, &patch, PutMode { adds: true, replaces: false }, &mut work)?
    {
        return Ok(Reply::Nil);
    }

    save(call, slot, &root, "json.merge")?;
    Ok(Reply::Ok)
}

fn del(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let (slot, root) = to_change(call, call.args[1])?;
    let Some(mut root) = root else { return Ok(Reply::Int(0)) };
    let key = slot.key;
    let places = path.locate_within(&root, &mut work_on(call, &slot))?;
    if places.iter().any(Vec::is_empty) {
        call.keys.remove(&slot)?;
        call.event(Class::MODULE, "json.del", key);
        return Ok(Reply::Int(1));
    }
    let removed = json::remove(&mut root, places);
    if removed == 0 {
        return Ok(Reply::Int(0));
    }

    // Redis 8 deletes an emptied document. Earlier modules, Valkey's and this server keep it.
    if is_empty_container(&root) {
        if call.session.is_master && call.session.settings.master.deletes_empty_json {
            call.keys.remove(&slot)?;
            call.event(Class::MODULE, "json.del", key);
            return Ok(Reply::count(removed));
        }
        call.replicate_as(|| vec![vec![b"JSON.CLEAR".to_vec(), key.to_vec(), b"$".to_vec()]]);
    }
    save(call, slot, &root, "json.del")?;
    Ok(Reply::count(removed))
}

fn is_empty_container(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    }
}

/// Prints a path's matches as an array, or the first one for a legacy path. False if a legacy path has no
/// match.
fn print_selected(root: &Value, path: &Path, printer: &mut Printer<'_>, work: &mut Work<'_>) -> Answer<bool> {
    let found = path.select_within(root, work)?;
    match found.values().next() {
        _ if !path.is_old => printer.array(found.values(), work.budget)?,
        Some(first) => printer.value(first, work.budget)?,
        None => return Ok(false),
    }
    found.release(work);
    Ok(true)
}

/// Serializes the values that `path` selects.
fn text(
    (root, len): &(Value, usize),
    path: &Path,
    style: Style<'_>,
    budget: &mut Budget,
) -> Answer<Option<Vec<u8>>> {
    let mut printer = Printer::new(style);
    let is_found = print_selected(root, path, &mut printer, &mut Work::new(budget, *len))?;
    is_found.then(|| printer.finish(budget)).transpose()
}

fn get(call: &mut Call<'_>) -> Answer<Reply> {
    let mut style = Style::default();
    let mut paths = Vec::new();
    let mut args = call.args[2..].iter().copied();
    while let Some(word) = args.next() {
        let option = match word {
            _ if is(word, "indent") => &mut style.indent,
            _ if is(word, "newline") => &mut style.newline,
            _ if is(word, "space") => &mut style.space,
            // Characters beyond ASCII are never escaped.
            _ if is(word, "noescape") => continue,
            _ => {
                paths.push(charged_path(call, word)?);
                continue;
            }
        };
        *option = args.next().ok_or_else(|| Fail::arity(call.command.name))?;
    }

    let Some(document) = document(call, call.args[1])? else { return Ok(Reply::Nil) };
    if paths.len() <= 1 {
        let path = paths.pop().map_or_else(|| path(None), Ok)?;
        return text(&document, &path, style, call.keys.budget())?
            .map(Reply::Bulk)
            .ok_or_else(|| missing(&path));
    }

    // If any path uses JSONPath syntax, none is treated as legacy.
    let are_old = paths.iter().all(|path| path.is_old);
    for path in &mut paths {
        path.is_old = are_old;
    }

    let mut printer = Printer::new(style);
    let mut work = Work::new(call.keys.budget(), document.1);
    let mut seen = BTreeSet::new();
    for (at, path) in paths.iter().filter(|path| seen.insert(&path.text)).enumerate() {
        printer.element(b'{', at == 0, work.budget)?;
        printer.name(&path.text);
        if !print_selected(&document.0, path, &mut printer, &mut work)? {
            return Err(missing(path));
        }
    }
    printer.close(b'}', work.budget)?;
    printer.finish(work.budget).map(Reply::Bulk)
}

fn mget(call: &mut Call<'_>) -> Answer<Reply> {
    let Some((last, keys)) = call.args[1..].split_last() else { return Err(Fail::SYNTAX) };
    let path = json::parse(last)?;
    let mut replies: Vec<Reply> = Vec::with_capacity(keys.len());
    // Parse a repeated key only once: remember the index of its reply and whether it exists.
    let mut first: BTreeMap<&[u8], (usize, bool)> = BTreeMap::new();
    for key in keys {
        if let Some((at, exists)) = first.get(key) {
            call.note_read(key, *exists);
            replies.push(call.keys.budget().reply(replies[*at].clone())?);
            continue;
        }
        let (document, exists) = match document(call, key) {
            Err(fail) if fail.line() == Fail::WRONG_TYPE.line() => (None, true),
            Err(fail) => return Err(fail),
            Ok(None) => (None, false),
            Ok(document) => (document, true),
        };
        first.insert(key, (replies.len(), exists));
        let found = document.map(|document| text(&document, &path, Style::default(), call.keys.budget()));
        replies.push(Reply::bulk_or_nil(found.transpose()?.flatten()));
    }
    Ok(Reply::Array(replies))
}

fn type_of(call: &mut Call<'_>) -> Answer<Reply> {
    let types = types(call)?;
    Ok(if call.session.protocol == Protocol::V3 { Reply::Array(vec![types]) } else { types })
}

fn types(call: &mut Call<'_>) -> Answer<Reply> {
    let path = path(call.args.get(2))?;
    let Some((root, len)) = document(call, call.args[1])? else { return Ok(Reply::Nil) };
    let budget = call.keys.budget();
    let found = path.select_within(&root, &mut Work::new(budget, len))?;
    let mut names = found.values().map(|value| budget.reply(Reply::Text(type_name(value))));
    if path.is_old {
        names.next().unwrap_or(Ok(Reply::Nil))
    } else {
        names.collect::<Answer<_>>().map(Reply::Array)
    }
}
