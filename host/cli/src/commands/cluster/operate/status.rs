//! `nokv cluster status`, `stores` and `regions`, and `nokv top` on a cluster. They ask every node, and so
//! also work without a majority: they then print what they have found, and fail with the next step.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use nokv_client::{ClusterError, Wire};
use nokv_node::internal::survey::{Survey, Surveyor, restore_condition};
use serde_json::{Value as Json, json};

use super::{Admin, POLL_INTERVAL};
use crate::commands::cluster::client::store::REFUSED_TIMEOUT;
use crate::commands::cluster::monitor::report::Report;
use crate::commands::cluster::subcommands::DeadlineArgs;
use crate::commands::monitor::top::TopArgs;
use crate::session::Session;
use crate::store::{Backend, Exit, Failure, Result};

/// A node that does not respond within this time counts as down.
const NODE_TIMEOUT_MS: u64 = 2_000;
/// How long a command looks for a majority of the control region. The nodes may be starting.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for that majority to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

impl Admin {
    pub(super) fn surveyor(&self) -> Surveyor<Wire> {
        Surveyor::new(self.client.cluster().clone(), NODE_TIMEOUT_MS)
    }

    /// Takes one survey. Fails at once if the nodes deny access.
    pub(super) fn survey(&self, surveyor: &Surveyor<Wire>) -> Result<Survey> {
        let survey =
            self.client.wait(async { Ok(surveyor.survey().await) }).map_err(|error| self.fail(&error))?;
        match &survey.error {
            Some(error @ ClusterError::Denied { .. }) => Err(self.fail(error)),
            _ => Ok(survey),
        }
    }

    /// Fails unless a member of a cluster has answered.
    fn report(&self, survey: Survey) -> Result<Report> {
        if survey.cluster != 0 {
            return Ok(Report(survey));
        }
        Err(self.fail(&survey.error.unwrap_or_else(|| ClusterError::NoCluster(self.addresses.join(",")))))
    }

    /// Reports the cluster as it is. Waits only briefly for the control region to get a leader.
    fn current_report(&self) -> Result<Report> {
        let _slow = self.waiting.begin();
        let surveyor = self.surveyor();
        let begun = Instant::now();
        loop {
            let survey = self.survey(&surveyor)?;
            let is_new = survey.cluster == 0 && survey.error.is_none();
            let timeout = if survey.has_majority() {
                ELECTION_TIMEOUT
            } else if survey.error.is_some() {
                REFUSED_TIMEOUT
            } else {
                MAJORITY_TIMEOUT
            };
            if survey.control_leader().is_some()
                || is_new
                || Instant::now() >= self.until.min(begun + timeout)
            {
                return self.report(survey);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Reports the cluster once it is healthy, or at the deadline. It also waits for nodes that belong to no
    /// cluster yet: those of a topology bootstrap automatically.
    fn healthy_report(&self) -> Result<Report> {
        let surveyor = self.surveyor();
        let mut was_healthy = false;
        let mut unreached = None;
        loop {
            let report = Report(self.survey(&surveyor)?);
            let is_healthy = report.0.cluster != 0 && report.0.problems().is_empty();
            // A node takes a moment to notice SIGTERM, so one healthy survey is not enough.
            if is_healthy && was_healthy || Instant::now() >= self.until {
                return self.report(report.0);
            }
            was_healthy = is_healthy;
            unreached = (!report.0.has_majority()).then(|| unreached.unwrap_or_else(|| self.waiting.begin()));
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if the control region has no leader.
    fn check_control(&self, report: &Report) -> Result<()> {
        if report.0.control_leader().is_some() {
            return Ok(());
        }
        let next = if report.0.has_majority() {
            "check that the nodes can reach each other, and see their logs"
        } else {
            "start the nodes that are down. If their disks are lost, stop the others and run nokv cluster recover on \
             their directories"
        };
        Err(Failure::new(report.0.why_unavailable().unwrap_or_default(), self.addresses.join(","), next))
    }
}

impl<B: Backend> Session<'_, B> {
    fn show(
        &mut self,
        report: &Report,
        json: fn(&Report) -> Json,
        text: fn(&Report, &mut dyn Write) -> io::Result<()>,
    ) -> Result<()> {
        if self.json {
            self.answer(&json(report))?;
        } else {
            text(report, self.out).map_err(|error| Failure::output(&error))?;
        }
        self.out.flush().map_err(|error| Failure::output(&error))
    }

    pub(super) fn cluster_status(&mut self, admin: &Admin, wait: bool) -> Result<()> {
        let report = if wait { admin.healthy_report()? } else { admin.current_report()? };
        // The problems are already printed; only the exit code remains.
        let degraded = || Err(Failure { quiet: true, ..Failure::new("", "", "") }.with_exit(Exit::Negative));
        let is_healthy = report.0.problems().is_empty();

        // Ignore errors: the caller may lack permission to read the restore marker.
        if is_healthy && nokv_transfer::is_being_restored(&admin.client) == Ok(true) {
            let restore = restore_condition();
            let trouble = format!("{}: {}", restore.cause, restore.action);
            let mut status = report.status_json();
            status["well"] = json!(false);
            status["troubles"] = json!([trouble]);
            let mut conditions = report.0.conditions();
            conditions.insert(0, restore);
            status["conditions"] = nokv_metrics::internal::conditions_json(&conditions);
            self.done(trouble, status)?;
            return degraded();
        }

        self.show(&report, Report::status_json, Report::status)?;
        admin.check_control(&report)?;
        if report.0.regions.iter().any(|view| !view.is_reachable()) {
            self.note(
                "start the nodes that are down. If their disks are lost, see nokv cluster recover --help",
            )?;
        } else if !self.json
            && let Some(first) = report.0.conditions().first()
        {
            self.note(&format!("next: {}", first.action))?;
        }
        if is_healthy { Ok(()) } else { degraded() }
    }

    pub(super) fn list_stores(&mut self, admin: &Admin) -> Result<()> {
        let report = admin.current_report()?;
        self.show(&report, Report::stores_json, Report::stores)?;
        admin.check_control(&report)
    }

    pub(super) fn list_regions(&mut self, admin: &Admin) -> Result<()> {
        let report = admin.current_report()?;
        self.show(&report, Report::regions_json, Report::regions)?;
        admin.check_control(&report)
    }

    /// Runs `nokv top` on a cluster. Bypasses the slow-request note, which would garble the screen.
    pub(crate) fn top_of_cluster(&mut self, addresses: &[String], args: &TopArgs) -> Result<()> {
        let admin = Admin::new(addresses, DeadlineArgs { timeout: REFUSED_TIMEOUT })?;
        let surveyor = admin.surveyor();
        self.watch_cluster(&|| admin.report(admin.survey(&surveyor)?), args)
    }
}
