//! Carries a command that only NoKV replicas run.
//!
//! ```text
//! PING message        message := "nokv-command:", { length u32 little-endian, argument }
//! ```
//! All replicas get the same bytes, and one that meets an unknown command discards the whole transaction
//! around it. Every server accepts `PING`, also in a transaction, and passes it on to its own replicas.

use crate::commands::args::is;

const MAGIC: &[u8] = b"nokv-command:";

/// Returns the `PING` that carries `command`.
pub fn seal(command: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut message = MAGIC.to_vec();
    for arg in command {
        let length = u32::try_from(arg.len()).expect("an argument has at most 512 MiB");
        message.extend_from_slice(&length.to_le_bytes());
        message.extend_from_slice(arg);
    }
    vec![b"PING".to_vec(), message]
}

/// Returns the command that a master's `args` carry, or `None` if they are an ordinary command.
#[inline]
pub fn open<'a>(args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let [name, message] = args else { return None };
    let mut rest = message.strip_prefix(MAGIC).filter(|_| is(name, "ping"))?;
    let mut command = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let (arg, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        command.push(arg);
        rest = after;
    }
    (rest.is_empty() && !command.is_empty()).then_some(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_envelope_opens() {
        let command: [&[u8]; 3] = [b"XCFGSET", b"", b"\0\r\n"];
        let message = seal(&command).remove(1);
        assert_eq!(open(&[b"ping", &message]), Some(command.to_vec()));

        assert_eq!(open(&[b"DEL", &message]), None);
        assert_eq!(open(&[b"PING", b"hello"]), None);
        assert_eq!(open(&[b"PING", MAGIC]), None);
        assert_eq!(open(&[b"PING", &message[..message.len() - 1]]), None);
    }
}
