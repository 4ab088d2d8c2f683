//! A master sends only commands that succeeded there, so a replica treats any error of such a command as
//! fatal.

use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::types::bloom::FULL;

/// Bytes of a command's name, and of its first argument, that an error shows.
const SHOWN_BYTES: usize = 64;

/// Checks the result of a command that the master sent, directly or inside a transaction or script.
///
/// # Errors
/// Every error of the command, including those that it reports inside its reply, except as `first_error`
/// says.
pub(crate) fn strictly(result: Answer<Reply>, args: &[&[u8]], in_exec: bool) -> Answer<Reply> {
    let result = result.and_then(|reply| match first_error(&reply) {
        Some(line) => Err(Fail::text(line.to_owned())),
        None => Ok(reply),
    });
    result.map_err(|fail| {
        if in_exec && fail.is_of_command() {
            Fail::text(format!("{} (in {})", fail.line(), shown(args)))
        } else {
            fail
        }
    })
}

/// Finds the first error in a reply, including nested arrays such as the reply of a transaction or script. A
/// trailing [`FULL`] is ignored: `BF.MADD` and `BF.INSERT` store what fits and end with it, on the master
/// too.
fn first_error(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(line) => Some(line),
        Reply::Array(items) => match items.split_last() {
            Some((Reply::Error(line), added)) if *line == FULL.line() => added.iter().find_map(first_error),
            _ => items.iter().find_map(first_error),
        },
        _ => None,
    }
}

/// The name of a command and its first argument, which is usually the key.
pub fn shown(args: &[&[u8]]) -> String {
    let words =
        args.iter().take(2).map(|word| word[..word.len().min(SHOWN_BYTES)].escape_ascii().to_string());
    words.collect::<Vec<_>>().join(" ")
}
