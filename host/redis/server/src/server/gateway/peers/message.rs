//! The signals with which gateways share their subscribers and clients.
//!
//! ```text
//! message := 10 from:u64 request:u64 body
//! body    := 01 (topic:u8 count:u64 length:u64 name)*    the sender's current subscriber counts
//!          | 02 since:u64                                the requests from `since` on had all of its counts
//!          | 03 acts:u64 (00 length:u64 word)*           a query
//!          | 04 to:u64 text                              the answer to a request of `to`
//!          | 05 to:u64                                   `to` is to send all its counts again
//! ```
//! Tags are hexadecimal, numbers big-endian. Bodies 01 to 03 are requests, which each sender numbers from 1.

use crate::server::gateway::signals::{numbers, take_number};
use crate::server::remote::{Subscription, Topic};

const TAG: u8 = 0x10;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) from: u64,
    pub(super) request: u64,
    pub(super) body: Body,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body {
    Counts(Vec<(Subscription, u32)>),
    Complete { since: u64 },
    Query { acts: bool, words: Vec<Vec<u8>> },
    Answer { to: u64, text: String },
    Resend { to: u64 },
}

fn take_bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    Some(rest.split_off(..length)?.to_vec())
}

impl Message {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = numbers(TAG, [self.from, self.request]);

        match &self.body {
            Body::Counts(counts) => {
                bytes.push(1);
                for ((topic, name), count) in counts {
                    bytes.extend(numbers(*topic as u8, [u64::from(*count), name.len() as u64]));
                    bytes.extend_from_slice(name);
                }
            }
            Body::Complete { since } => bytes.extend(numbers(2, [*since])),
            Body::Query { acts, words } => {
                bytes.extend(numbers(3, [u64::from(*acts)]));
                for word in words {
                    bytes.extend(numbers(0, [word.len() as u64]));
                    bytes.extend_from_slice(word);
                }
            }
            Body::Answer { to, text } => {
                bytes.extend(numbers(4, [*to]));
                bytes.extend_from_slice(text.as_bytes());
            }
            Body::Resend { to } => bytes.extend(numbers(5, [*to])),
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[TAG])?;
        let from = take_number(&mut rest)?;
        let request = take_number(&mut rest)?;

        let body = match *rest.split_off_first()? {
            1 => {
                let mut counts = Vec::new();
                while let Some(topic) = rest.split_off_first() {
                    let topic = Topic::ALL.into_iter().chain([Topic::Waiters]).nth(usize::from(*topic))?;
                    let count = u32::try_from(take_number(&mut rest)?).ok()?;
                    counts.push(((topic, take_bytes(&mut rest)?), count));
                }
                Body::Counts(counts)
            }
            2 => Body::Complete { since: take_number(&mut rest)? },
            3 => {
                let acts = take_number(&mut rest)? != 0;
                let mut words = Vec::new();
                while rest.split_off_first().is_some() {
                    words.push(take_bytes(&mut rest)?);
                }
                Body::Query { acts, words }
            }
            4 => Body::Answer { to: take_number(&mut rest)?, text: String::from_utf8(rest.to_vec()).ok()? },
            5 => Body::Resend { to: take_number(&mut rest)? },
            _ => return None,
        };

        Some(Self { from, request, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_ignored() {
        for body in [
            Body::Counts(Topic::ALL.map(|topic| ((topic, b"name".to_vec()), 2)).into()),
            Body::Complete { since: 3 },
            Body::Query { acts: true, words: vec![b"kill".to_vec(), Vec::new()] },
            Body::Answer { to: 4, text: String::new() },
            Body::Resend { to: 5 },
        ] {
            let message = Message { from: 1, request: 2, body };
            let bytes = message.encode();
            assert_eq!(Message::decode(&bytes[..bytes.len() - 1]), None, "{message:?}");
            assert_eq!(Message::decode(&bytes), Some(message));
        }
    }
}
