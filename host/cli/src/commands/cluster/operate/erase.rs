//! `nokv cluster erase`: waits for garbage collection in all regions, and then has one store after another
//! rewrite its files.

use std::time::Instant;

use nokv_client::{Client, ClusterError, StoreState};
use nokv_node::erase::Eraser;
use nokv_proto::v1::{Erase, EraseProgress, StoreInfo};
use serde_json::json;

use super::{Admin, POLL_INTERVAL};
use crate::output::plural;
use crate::output::progress::{Progress, Unit};
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

impl Eraser for Admin {
    type Error = Failure;

    fn client(&self) -> &Client {
        &self.client
    }

    fn wait<T>(&self, request: impl Future<Output = nokv_client::Result<T>>) -> Result<T> {
        Self::wait(self, request)
    }

    fn pause(&self, what: &str) -> Result<()> {
        if Instant::now() >= self.until {
            let next = "deleted data may remain: run the command again, with a longer --timeout";
            return Err(Failure::new(
                format!("the erasure is not complete: {what}"),
                self.addresses.join(","),
                next,
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
        Ok(())
    }

    fn ask_to_erase(&self, store: &StoreInfo, erase: Erase) -> Result<Option<EraseProgress>> {
        match self.client.wait(self.client.cluster().erase(&store.address, erase)) {
            Ok(progress) => Ok(Some(progress)),
            Err(ClusterError::Unreachable { .. } | ClusterError::Busy(_)) => Ok(None),
            Err(error @ ClusterError::Invalid(_)) => {
                Err(Failure::new(error.to_string(), store.address.clone(), "upgrade all nodes"))
            }
            Err(error) => Err(self.fail(&error)),
        }
    }
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn erase(&mut self, admin: &Admin) -> Result<()> {
        // Every node that is not removed must answer, or its files would keep the deleted data.
        let mut stores = Vec::new();
        let mut skipped = Vec::new();
        for of in admin.overview()?.0.stores {
            let is_gone = of.state() == StoreState::Gone;
            let store = of.store.unwrap_or_default();
            match admin.ask_to_erase(&store, Erase::default())? {
                Some(_) => stores.push(store),
                None if is_gone => skipped.push(store.id),
                None => {
                    let next = "start it, or give it up with nokv cluster remove and wipe its disk";
                    return Err(Failure::new(
                        format!("node {} does not answer", store.id),
                        store.address,
                        next,
                    ));
                }
            }
        }

        admin.await_sweeps()?;
        admin.remove_cursors()?;

        // The timestamp follows the deletes above, so that their old versions are collected too.
        let up_to = admin.wait(admin.client.cluster().timestamps(1))?;
        self.note("collecting old versions")?;
        let bar = Progress::on_stderr("regions", Unit::Steps);
        let collected = admin.await_collection(&stores, up_to, &mut |regions| bar.at(regions, None))?;
        drop(bar);
        let erase = Erase { up_to, collected };

        // A node that fails does not keep the others from erasing.
        let mut failures = Vec::new();
        for store in &stores {
            self.note(&format!("rewriting the files of node {}", store.id))?;
            let bar = Progress::on_stderr("files", Unit::Bytes);
            loop {
                let silent = || EraseProgress {
                    waits_for: "it does not answer".to_owned(),
                    ..EraseProgress::default()
                };
                let progress = admin.ask_to_erase(store, erase.clone())?.unwrap_or_else(silent);
                if !progress.error.is_empty() {
                    failures.push(format!("node {} at {}: {}", store.id, store.address, progress.error));
                    break;
                }
                if progress.is_done {
                    break;
                }
                bar.at(
                    progress.total_bytes.saturating_sub(progress.remaining_bytes),
                    Some(progress.total_bytes),
                );
                let what =
                    if progress.waits_for.is_empty() { "it is rewriting files" } else { &progress.waits_for };
                admin.pause(&format!("node {}: {what}", store.id))?;
            }
        }

        if !failures.is_empty() {
            return Err(Failure::new(
                format!("the erasure has failed on {}", failures.join("; on ")),
                "",
                "",
            ));
        }

        for store in &skipped {
            self.note(&format!("the removed node {store} does not answer: wipe its disk"))?;
        }
        let bounds = admin.regions_with_stale_start()?;
        for region in &bounds {
            self.note(&format!(
                "the start of region {region} may hold a deleted name: see nokv cluster regions; to remove it, run nokv \
                 cluster merge {region} and erase again"
            ))?;
        }

        let erased: Vec<u64> = stores.iter().map(|store| store.id).collect();
        let text = format!("erased deleted data from the files of {}", plural(erased.len() as u64, "node"));
        self.done(text, json!({"stores": erased, "skipped": skipped, "stale_bounds": bounds, "timestamp": up_to.to_string()}))
    }
}
