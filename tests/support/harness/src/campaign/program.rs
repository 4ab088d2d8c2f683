//! The command line of a program that runs campaigns and prints a table: `PROGRAM [--slice] [CAMPAIGN...]`.
//!
//! Ends with 0 when all of them passed with as many cases as they promise, with 1 when one did not, with 2
//! for arguments that it does not know, and with 3 when nothing failed but a campaign could not be run here.
//!
//! `NOKV_CASE=campaign:name` runs that case alone. Built with the feature `planted`, `NOKV_PLANTED=BUG`
//! plants one.

use std::process::ExitCode;

use super::{Campaign, Ended, PROGRAM, Scale, picked, print};

/// Runs those of `campaigns` that the arguments name. `program` holds the Cargo flags that select the calling
/// program.
pub fn main(program: &'static str, campaigns: &'static [Campaign]) -> ExitCode {
    PROGRAM.get_or_init(|| program);
    let mut scale = Scale::Full;
    let mut wanted: Vec<&Campaign> = Vec::new();
    for arg in std::env::args().skip(1) {
        match campaigns.iter().find(|campaign| campaign.name == arg) {
            Some(campaign) => wanted.push(campaign),
            None if arg == "--slice" => scale = Scale::Slice,
            None => {
                eprintln!(
                    "campaigns [--slice] [CAMPAIGN...]   all campaigns, whole, if none is named; the campaigns:"
                );
                for campaign in campaigns {
                    eprintln!("  {:<12} {}", campaign.name, campaign.fault);
                }
                return ExitCode::from(2);
            }
        }
    }
    if let Some((name, _)) = picked() {
        let Some(campaign) = campaigns.iter().find(|campaign| campaign.name == name) else {
            eprintln!("NOKV_CASE is campaign:name, and {name:?} is no campaign");
            return ExitCode::from(2);
        };
        if wanted.iter().any(|other| other.name != name) {
            eprintln!("NOKV_CASE picks a case of {name}: no other campaign has it");
            return ExitCode::from(2);
        }
        wanted = vec![campaign];
    }
    if wanted.is_empty() {
        wanted = campaigns.iter().collect();
    }
    #[cfg(feature = "planted")]
    if !plant() {
        return ExitCode::from(2);
    }
    let mut outcomes = Vec::new();
    for campaign in wanted {
        let outcome = campaign.outcome(scale);
        if let Ended::Failed(what) = &outcome.ended {
            println!("\n{} FAILED: {what}\n", campaign.name);
        }
        outcomes.push(outcome);
    }
    println!();
    if let Err(error) = print(&mut std::io::stdout(), &outcomes) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    let mut code = 0;
    for outcome in outcomes {
        match outcome.ended {
            Ended::Passed(_) => {}
            Ended::Failed(_) => code = 1,
            Ended::NotRun(why) => {
                println!("{} was NOT run: {why}", outcome.campaign.name);
                code = if code == 0 { 3 } else { code };
            }
        }
    }
    ExitCode::from(code)
}

/// Plants the bug that the environment names. Gives whether there is such a bug, or none is named.
#[cfg(feature = "planted")]
fn plant() -> bool {
    let Ok(name) = std::env::var("NOKV_PLANTED") else { return true };
    let bug = nokv_core::planted::ALL.iter().find(|bug| format!("{bug:?}") == name);
    if bug.is_none() {
        eprintln!("NOKV_PLANTED: there is no bug {name}");
    }
    nokv_core::planted::plant(bug.copied());
    bug.is_some()
}
