//! The manifest of a directory of append-only files.
//!
//! ```text
//! line := "#" comment | { key value }         in any order; words are quoted as in redis.conf
//! keys    file NAME, seq NUMBER, type b | i | h: the base, an increment, or history that is no longer needed
//! ```
//! Other keys, such as the offsets of newer versions, are ignored, as Redis does.

use crate::resp::request::split_words;

const LINE_BYTES_MAX: usize = 1024;

struct Line {
    name: String,
    seq: u64,
    kind: Vec<u8>,
}

/// Returns the names of the files to read: the base, then the increments.
///
/// # Errors
/// The manifest is damaged, or lists no file.
pub fn parse(text: &[u8]) -> Result<Vec<String>, String> {
    let mut base = None;
    let mut increments = Vec::new();
    let mut last_seq = 0;

    for (line, number) in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let wrong = |what: &str| format!("line {number} of the manifest {what}");
        let Line { name, seq, kind } = parse_line(line).map_err(wrong)?;
        match &kind[..] {
            b"b" if base.is_some() => return Err(wrong("names a second base")),
            b"b" => base = Some(name),
            b"i" if seq <= last_seq => return Err(wrong("is out of order")),
            b"i" => {
                last_seq = seq;
                increments.push(name);
            }
            b"h" => {}
            _ => return Err(wrong("has an unknown type")),
        }
    }

    let names = Vec::from_iter(base.into_iter().chain(increments));
    if names.is_empty() { Err("the manifest lists no file".to_owned()) } else { Ok(names) }
}

fn parse_line(line: &[u8]) -> Result<Line, &'static str> {
    if line.len() > LINE_BYTES_MAX {
        return Err("is too long");
    }
    let words = split_words(line).ok_or("has quotes that do not end")?;
    let (pairs, []) = words.as_chunks::<2>() else { return Err("has a key without a value") };
    let value = |key: &str| {
        let pair = pairs.iter().find(|[name, _]| name.eq_ignore_ascii_case(key.as_bytes()));
        pair.and_then(|[_, value]| std::str::from_utf8(value).ok()).ok_or("lacks its file, seq or type")
    };

    let name = value("file")?;
    if name.contains(['/', '\\']) || ["", ".", ".."].contains(&name) {
        return Err("names a path instead of a file");
    }
    let seq = value("seq")?.parse().map_err(|_| "has a seq that is no number")?;
    Ok(Line { name: name.to_owned(), seq, kind: value("type")?.into() })
}
