//! Converts the relative TTLs sent by masters before Redis 7 to absolute times. This is needed because
//! replicated commands run at time 0.

use std::iter::once;

use crate::commands::args::{is, parse_integer};

/// Rewrites a command to use an absolute expiry. Returns `None` if it has no relative TTL.
pub fn absolute(args: &[&[u8]], now: impl Fn() -> u64) -> Option<Vec<Vec<u8>>> {
    let [name, key, rest @ ..] = args else { return None };
    let ends = |time: &[u8], unit_ms: i64| {
        let ms = parse_integer(time)?.checked_mul(unit_ms)?;
        Some(i64::try_from(now()).ok()?.checked_add(ms)?.to_string().into_bytes())
    };
    let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Vec<_>>();
    let unit_of = |word: &[u8]| match word {
        word if is(word, "ex") => Some(1000),
        word if is(word, "px") => Some(1),
        _ => None,
    };

    match (name.to_ascii_lowercase().as_slice(), rest) {
        (name @ (b"expire" | b"pexpire"), [time, options @ ..]) => {
            let time = ends(time, if name == b"expire" { 1000 } else { 1 })?;
            Some(words(&[b"PEXPIREAT", key]).into_iter().chain(once(time)).chain(words(options)).collect())
        }
        (name @ (b"setex" | b"psetex"), [time, value]) => {
            let time = ends(time, if name == b"setex" { 1000 } else { 1 })?;
            Some(words(&[b"SET", key, value, b"PXAT"]).into_iter().chain(once(time)).collect())
        }
        (name @ (b"set" | b"getex"), rest) => {
            // Skip the value of `SET`, which could look like an option.
            let from = 2 + usize::from(name == b"set");
            let at = from + rest.get(from - 2..)?.iter().position(|word| unit_of(word).is_some())?;
            let time = ends(args.get(at + 1)?, unit_of(args[at])?)?;
            let mut replication_form = words(args);
            replication_form[at] = b"PXAT".to_vec();
            replication_form[at + 1] = time;
            Some(replication_form)
        }
        (b"restore", [time, _, options @ ..])
            if *time != b"0" && !options.iter().any(|word| is(word, "absttl")) =>
        {
            let mut replication_form = words(args);
            replication_form[2] = ends(time, 1)?;
            replication_form.push(b"ABSTTL".to_vec());
            Some(replication_form)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<Vec<u8>> {
        text.split(' ').map(Vec::from).collect()
    }

    #[test]
    fn relative_expiries_are_rewritten_as_absolute_times() {
        for (sent, replication_form) in [
            ("EXPIRE k 60 NX", "PEXPIREAT k 61000 NX"),
            ("pexpire k 60", "PEXPIREAT k 1060"),
            ("SETEX k 2 ex", "SET k ex PXAT 3000"),
            ("PSETEX k 2 v", "SET k v PXAT 1002"),
            ("SET k px NX EX 2 GET", "SET k px NX PXAT 3000 GET"),
            ("GETEX k PX 2", "GETEX k PXAT 1002"),
            ("RESTORE k 5 payload REPLACE", "RESTORE k 1005 payload REPLACE ABSTTL"),
        ] {
            let sent = words(sent);
            let args: Vec<&[u8]> = sent.iter().map(Vec::as_slice).collect();
            assert_eq!(absolute(&args, || 1_000), Some(words(replication_form)));
        }
        for same in [
            "SET k ex",
            "SET k v PXAT 5",
            "GETEX k PERSIST",
            "RESTORE k 0 payload",
            "RESTORE k 5 payload ABSTTL",
            "EXPIRE k never",
            "EXPIRE k 9223372036854775807",
            "PING",
        ] {
            let sent = words(same);
            let args: Vec<&[u8]> = sent.iter().map(Vec::as_slice).collect();
            assert_eq!(absolute(&args, || 1_000), None, "{same}");
        }
    }
}
