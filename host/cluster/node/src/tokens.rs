//! Generates access tokens, and parses the token file that nodes authenticate clients against.
//!
//! ```text
//! file   := (line | "#" comment | nothing) "\n" ...
//! line   := name " " "sha256:" hex (" " right)+
//! right  := level                               all keys of the cluster
//!         | level ["@" family] ":" keys         keys of one column family, by default 0
//! level  := "read" | "write" | "admin"
//! keys   := prefix "*" | [start] ".." [end] | key          \xNN stands for any byte
//! ```
//! Errors give the line number but never quote the line, which might contain a secret by mistake.

use std::sync::Arc;

use nokv_client::space::Space;
use nokv_db::CfId;
use nokv_net::{Grant, Level, Right, Tokens, hash_token};

/// A newly generated access token.
pub struct NewToken {
    /// The secret that the client presents.
    pub secret: String,
    /// The line to add to the nodes' token file, without a line break. It holds only a hash of the secret.
    pub line: String,
}

/// Generates a token of 256 random bits.
///
/// # Errors
/// Returns a message if the name or a right is invalid, or if the system's random number generator fails.
pub fn make(name: &str, rights: &[impl AsRef<str>]) -> Result<NewToken, String> {
    let rights: Vec<&str> = rights.iter().map(AsRef::as_ref).collect();
    grant(name, &rights)?;
    let secret = random_secret()?;
    let line = format!(
        "{name} sha256:{} {}",
        base16ct::lower::encode_string(&hash_token(&secret)),
        rights.join(" ")
    );
    Ok(NewToken { secret, line })
}

pub(crate) fn random_secret() -> Result<String, String> {
    let mut random = [0; 32];
    getrandom::fill(&mut random)
        .map_err(|error| format!("the system's random number generator failed: {error}"))?;
    Ok(format!("nokv_{}", base16ct::lower::encode_string(&random)))
}

/// Parses the contents of a token file.
///
/// # Errors
/// Returns the number of the first invalid line, and the reason.
pub fn parse(text: &str) -> Result<Tokens, String> {
    let mut tokens = Tokens::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            add(&mut tokens, line).map_err(|what| format!("line {number}: {what}"))?;
        }
    }
    Ok(tokens)
}

fn add(tokens: &mut Tokens, line: &str) -> Result<(), String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [name, hash, rights @ ..] = &words[..] else {
        return Err("expected a name, a hash and rights".to_owned());
    };
    let bytes = hash.strip_prefix("sha256:").and_then(|hex| base16ct::mixed::decode_vec(hex).ok());
    let hash = bytes
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or("a hash must be sha256: followed by 64 hex digits")?;
    match tokens.insert(hash, Arc::new(grant(name, rights)?)) {
        Some(_) => Err("this token is listed twice".to_owned()),
        None => Ok(()),
    }
}

fn grant(name: &str, rights: &[&str]) -> Result<Grant, String> {
    if !(1..=64).contains(&name.len())
        || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.@".contains(&b))
    {
        return Err("a name must be 1 to 64 letters, digits or characters from -_.@".to_owned());
    }
    if rights.is_empty() {
        return Err("a token needs at least one right".to_owned());
    }
    let rights = (1..).zip(rights).map(|(n, text)| right(text).map_err(|what| format!("right {n}: {what}")));
    Ok(Grant { name: name.to_owned(), rights: rights.collect::<Result<_, _>>()? })
}

fn right(text: &str) -> Result<Right, &'static str> {
    let Some((head, keys)) = text.split_once(':') else {
        return Ok(Right { level: level(text)?, start: Vec::new(), end: Vec::new() });
    };
    let (word, family) = head.split_once('@').unwrap_or((head, "0"));
    let space = family.parse().ok().and_then(|family| Space::of_family(CfId(family)).ok());
    let space = space.ok_or("a column family is a number from 0 to 199")?;
    let span = match (keys.strip_suffix('*'), keys.split_once("..")) {
        _ if keys.is_empty() => return Err("no keys follow the colon"),
        (Some(prefix), _) => space.span(&key(prefix)?, b"", None),
        (None, Some((start, ""))) => space.span(b"", &key(start)?, None),
        (None, Some((start, end))) => space.span(b"", &key(start)?, Some(&key(end)?)),
        (None, None) => space.span(b"", &key(keys)?, Some(&[key(keys)?, vec![0]].concat())),
    };
    if span.start >= span.end {
        return Err("the range is empty");
    }
    Ok(Right { level: level(word)?, start: span.start.into(), end: span.end.into() })
}

fn level(word: &str) -> Result<Level, &'static str> {
    let known = [Level::Read, Level::Write, Level::Admin].into_iter().find(|level| level.to_string() == word);
    known.ok_or("expected read, write or admin, alone or as in write:PREFIX*")
}

fn key(text: &str) -> Result<Vec<u8>, &'static str> {
    const ESCAPE: &str = "inside a key, write spaces, \\, * and .. as \\xNN";
    if text.contains(char::is_whitespace) || text.contains('*') || text.contains("..") {
        return Err(ESCAPE);
    }
    let mut parts = text.as_bytes().split(|byte| *byte == b'\\');
    let mut key = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let (digits, rest) =
            part.strip_prefix(b"x").and_then(|part| part.split_at_checked(2)).ok_or(ESCAPE)?;
        key.extend(base16ct::mixed::decode_vec(digits).map_err(|_| ESCAPE)?);
        key.extend(rest);
    }
    Ok(key)
}
