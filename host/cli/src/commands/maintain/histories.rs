//! How `nokv backups` and `nokv restore` name, select and remove the histories at an address.

use nokv_backup_embedded::{Archive, Cause, HISTORIES_DIR, History, Survey};
use nokv_location::Location;
use nokv_server::backup::BackupTarget;
use serde_json::{Value as Json, json};

use crate::args::moment::{exact_date, now_unix_ms};
use crate::output;
use crate::session::Session;
use crate::store::location::is_url;
use crate::store::{Backend, Exit, Failure, Result};

/// How the operator answers the question of a restore for good.
pub(super) const SETTLE: &str = "to settle it, stop the other servers, and send CONFIG SET nokv-backup ADDRESS to the \
                                 production server, or run nokv take-over on its directory before it starts";

fn since_ms(history: &History<Location>) -> u64 {
    history.fork().map_or(0, |fork| fork.unix_ms)
}

fn origin_of(history: &History<Location>) -> String {
    let Some(fork) = history.fork() else { return "the original".to_owned() };
    let parent = fork.parent.escape_debug();
    let what = match fork.cause {
        Cause::Copy => format!("a copied, moved or restored directory of history {parent}"),
        Cause::Replica => format!("a replica beside history {parent}"),
        Cause::Stranger => format!("another database than history {parent}"),
        Cause::Overtaken => format!("a server that could not continue history {parent}"),
        Cause::Promoted => format!("a promoted replica of history {parent}"),
    };
    format!("{what}, since {}", exact_date(fork.unix_ms))
}

/// Returns one line, and adds the same facts to `json`.
pub(super) fn summarize(
    place: &BackupTarget,
    history: &History<Location>,
    json: &mut Json,
) -> Result<String> {
    let bytes = history.bytes().map_err(|error| place.fail(&error))?;
    let (name, origin) = (history.name(), origin_of(history));
    let host = history.host().unwrap_or_default();
    let shown_host =
        history.host().map_or_else(|| "unknown host".to_owned(), |host| host.escape_debug().to_string());
    let last = history.last_ms().map(exact_date);
    let line = format!(
        "history {name}: {shown_host}; {origin}; last write {}; {}",
        last.as_deref().unwrap_or("none"),
        output::bytes(bytes)
    );
    json["name"] = name.into();
    json["host"] = host.into();
    json["origin"] = origin.into();
    json["parent"] = json!(history.fork().map(|fork| &fork.parent));
    json["since_unix_ms"] = json!(history.fork().map(|fork| fork.unix_ms));
    json["last_write"] = last.into();
    json["last_write_unix_ms"] = history.last_ms().into();
    json["bytes"] = bytes.into();
    Ok(line)
}

/// The archive that `--history` names.
pub(super) fn select(survey: &Survey<Location>, name: &str) -> Result<Archive<Location>> {
    survey.select(name).ok_or_else(|| {
        let what = format!("there is no history {}", name.escape_debug());
        Failure::new(what, "--history", "nokv backups lists all")
    })
}

impl<B: Backend> Session<'_, B> {
    /// The archives that a restore may use: that of the latest moments, and then those of earlier ones. Each
    /// comes with the time at which its history began.
    pub(super) fn choose_history(
        &mut self,
        place: &BackupTarget,
        name: Option<&str>,
    ) -> Result<Vec<(Archive<Location>, u64)>> {
        let survey = place.archive.survey().map_err(|error| place.fail(&error))?;
        if let Some(name) = name {
            return Ok(vec![(select(&survey, name)?, 0)]);
        }

        let Some(chosen) = survey.chosen() else {
            for history in survey.histories() {
                self.note(&summarize(place, history, &mut Json::Null)?)?;
            }
            let what = "several servers have backed up here, and any of their histories may be the one that you want";
            let failure =
                Failure::new(what, &place.address, format!("pick one with --history NAME; {SETTLE}"));
            return Err(failure.with_exit(Exit::Negative));
        };
        for later in survey.histories().iter().filter(|other| other.last_ms() > chosen.last_ms()) {
            let summary = summarize(place, later, &mut Json::Null)?;
            self.note(&format!(
                "this restore leaves out later writes, which --history {} has: {summary}",
                later.name()
            ))?;
        }
        Ok(survey.line().map(|history| (history.archive.clone(), since_ms(history))).collect())
    }

    pub(super) fn remove_history(&mut self, place: &BackupTarget, name: &str) -> Result<()> {
        let survey = place.archive.survey().map_err(|error| place.fail(&error))?;
        let summary =
            survey.find(name).map(|history| summarize(place, history, &mut Json::Null)).transpose()?;
        let bytes = place.archive.remove_history(name, now_unix_ms()).map_err(|error| place.fail(&error))?;
        let address = std::path::Path::new(&place.address);
        if !is_url(address) {
            nokv_db::internal::remove_empty_tree(&address.join(HISTORIES_DIR).join(name));
        }
        self.done(
            format!("removed {}", summary.unwrap_or_default()),
            json!({"removed": name, "bytes": bytes}),
        )
    }
}
