//! `nokv cluster changes`: prints a change feed, one line per event.
//!
//! ```text
//! line := position TAB "put" TAB key TAB value | position TAB ("delete" | "update") TAB key | position TAB "resolved"
//! ```

use std::io::{self, Write};
use std::time::{Duration, Instant};

use nokv_client::space::user_key;
use nokv_client::{BlockingNet, Change, ClockOffset, ClusterError, NextStep, Position};
use serde_json::{Value as Json, json};

use super::Admin;
use crate::commands::cluster::client::swapped::is_swapped;
use crate::commands::cluster::subcommands::data::ChangesArgs;
use crate::output;
use crate::records::tsv;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// An idle feed prints its resolved position at this interval, so that a saved position stays ahead of the GC
/// safe point.
const RESOLVED_INTERVAL: Duration = Duration::from_secs(5);

/// Adds `bytes` to the JSON object as `nokv export` does: under `name` if UTF-8, otherwise hex-encoded under
/// `name_hex`.
fn insert(line: &mut Json, name: &str, bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        line[name] = text.into();
    } else {
        line[format!("{name}_hex")] = base16ct::lower::encode_string(bytes).into();
    }
}

fn print(
    out: &mut dyn Write,
    change: &Change,
    position: &Position,
    offset: ClockOffset,
    json: bool,
) -> io::Result<()> {
    let position = position.to_string();
    let key = user_key(&change.key);
    let op = match change {
        Change { collection: true, .. } => "update",
        Change { deleted: true, .. } => "delete",
        _ => "put",
    };
    let has_value = op == "put";

    if json {
        let mut line = json!({"position": position, "op": op, "commit": change.commit.to_string()});
        insert(&mut line, "key", &key);
        if has_value {
            insert(&mut line, "value", &change.value);
            line["meta"] = change.meta.into();
            line["expires_at"] = (change.expires_at != 0).then(|| offset.to_wall(change.expires_at)).into();
        }
        if change.collection {
            line["collection"] = true.into();
        }
        return output::json_line(out, &line);
    }

    write!(out, "{position}\t{op}\t")?;
    tsv::write_escaped(out, &key)?;
    if has_value {
        out.write_all(b"\t")?;
        tsv::write_escaped(out, &change.value)?;
    }
    writeln!(out)
}

fn failure(admin: &Admin, error: &ClusterError, origin: Option<u64>) -> Failure {
    let own = admin.client.cluster().id();
    let new_copy = "start again from a new copy: nokv cluster export prints its timestamp";
    let (what, next) = match (error, origin) {
        (ClusterError::HistoryGone(_), Some(other)) if other != own => {
            (format!("the position belongs to another cluster: {other}, not {own}"), new_copy)
        }
        (ClusterError::HistoryGone(_), Some(_)) => (error.to_string(), new_copy),
        (ClusterError::HistoryGone(_), None) => (format!("{error}, or was restored after it"), new_copy),
        (ClusterError::Invalid(_), _) => {
            (error.to_string(), "check --since, and that all nodes run a release with change feeds")
        }
        _ => return admin.fail(error),
    };
    Failure::new(what, admin.addresses.join(","), next)
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn changes(&mut self, admin: &Admin, args: &ChangesArgs) -> Result<()> {
        let client = &admin.client;
        let span = args.range.span()?;
        let from: Position = match &args.since {
            Some(text) => text.parse().map_err(|error| failure(admin, &error, None))?,
            None => {
                Position::after(admin.wait(client.cluster().timestamps(1))?).in_cluster(client.cluster().id())
            }
        };
        let origin = from.cluster();
        let fail = |error| failure(admin, &error, origin);
        let mut feed = client.wait(client.cluster().changes_since(&span, from)).map_err(fail)?;

        let mut resolved_due = Instant::now();
        loop {
            let changes = match client.wait(feed.next()) {
                Err(error) if args.follow && error.next_step() == NextStep::TryAgain => {
                    self.note(&format!("{error}; trying again"))?;
                    std::thread::sleep(args.interval);
                    continue;
                }
                changes => changes.map_err(fail)?,
            };
            // ORDER: after the changes were read, so that none from behind a swap is printed.
            if is_swapped(client) {
                return Err(crate::store::of_cluster::swapped(&admin.addresses.join(",")));
            }

            for change in &changes {
                print(
                    self.out,
                    change,
                    &feed.position_behind(change),
                    admin.client.cluster().clock_offset(),
                    self.json,
                )
                .map_err(|error| Failure::output(&error))?;
                resolved_due = Instant::now();
            }

            if feed.is_caught_up() && Instant::now() >= resolved_due {
                let position = feed.position().to_string();
                self.done(format!("{position}\tresolved"), json!({"position": position, "op": "resolved"}))?;
                resolved_due = Instant::now() + RESOLVED_INTERVAL;
            }

            self.out.flush().map_err(|error| Failure::output(&error))?;
            match (feed.is_caught_up(), args.follow) {
                (true, true) => client.cluster().net().block_on(feed.wait(args.interval.as_millis() as u64)),
                (true, false) => return Ok(()),
                (false, _) => {}
            }
        }
    }
}
