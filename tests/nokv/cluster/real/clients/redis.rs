//! A Redis client of one gateway. After any error it connects anew.
//!
//! Beside the strings that all clients share, it has two Redis lists.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use nokv_sim::history::lists::Step;
use nokv_testkit::resp::{Client, Reply};

use super::{Answer, DEADLINE_MS, Failure, SLOTS, Session, key_of, list_name, read};
use crate::real::hosts;

pub struct Redis {
    gateway: SocketAddr,
    client: Option<Client>,
}

impl Redis {
    pub fn new(gateway: u64) -> Self {
        Self { gateway: hosts::address(gateway).parse().expect("an address"), client: None }
    }

    /// Sends commands, one a line. Returns the last reply.
    pub fn ask(&mut self, lines: &str) -> io::Result<Vec<String>> {
        let deadline = Duration::from_millis(DEADLINE_MS);
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::over(TcpStream::connect_timeout(&self.gateway, deadline)?),
        };
        client.stream().set_read_timeout(Some(deadline))?;
        client.send_raw(format!("{lines}\n").as_bytes())?;
        let last = lines.lines().try_fold(Vec::new(), |_, _| parts(&client.read()?))?;
        self.client = Some(client);
        Ok(last)
    }
}

/// The parts of a reply. An inner array is joined into one part.
fn parts(reply: &Reply) -> io::Result<Vec<String>> {
    match reply {
        Reply::Nil => Ok(Vec::new()),
        Reply::Line(b'+', _) | Reply::Int(_) | Reply::Bulk(_) => Ok(vec![reply.bare()]),
        Reply::Items(_, items) => items.iter().map(|item| Ok(parts(item)?.concat())).collect(),
        Reply::Line(..) => Err(io::Error::other(reply.text())),
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        assert_ne!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        let text = error.to_string();
        if text.starts_with('-') && !text.contains("this write is unknown") {
            Self::Refused(text)
        } else {
            Self::Unknown(text)
        }
    }
}

impl Session for Redis {
    fn kind(&self) -> &'static str {
        "Redis"
    }

    fn lists(&self) -> u64 {
        SLOTS + 2
    }

    fn get(&mut self, key: &str) -> Answer<String> {
        Ok(self.ask(&format!("GET {key}"))?.concat())
    }

    fn set(&mut self, key: &str, value: Option<String>) -> Answer<()> {
        self.ask(&value.map_or(format!("DEL {key}"), |value| format!("SET {key} {value}")))?;
        Ok(())
    }

    fn transact(&mut self, round: u64, plan: &[Step], done: &mut Vec<Step>) -> Answer<()> {
        let command = |step: &Step| match (step, list_name(round, key_of(step))) {
            (Step::Append { key: ..SLOTS, value }, name) => format!("APPEND {name} {value},"),
            (Step::Append { value, .. }, name) => format!("RPUSH {name} {value},"),
            (Step::Read { key: ..SLOTS, .. }, name) => format!("GET {name}"),
            (Step::Read { .. }, name) => format!("LRANGE {name} 0 -1"),
        };
        done.extend(plan.iter().filter(|step| matches!(step, Step::Append { .. })).cloned());
        let replies = match &plan.iter().map(command).collect::<Vec<_>>()[..] {
            [command] => vec![self.ask(command)?.concat()],
            commands => self.ask(&format!("MULTI\n{}\nEXEC", commands.join("\n")))?,
        };
        assert_eq!(replies.len(), plan.len(), "{replies:?}");
        let answered = |(step, reply): (&Step, String)| match step {
            Step::Read { key, .. } => read(*key, &reply),
            Step::Append { .. } => step.clone(),
        };
        *done = plan.iter().zip(replies).map(answered).collect();
        Ok(())
    }
}
