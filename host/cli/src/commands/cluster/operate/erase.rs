//! `nokv cluster erase`: waits for garbage collection in all regions, and then has one store after another
//! rewrite its files.

use std::time::Instant;

use nokv_client::space::FIRST_KEY;
use nokv_client::space::front::{NOTES, SYSTEM};
use nokv_client::{Bytes, ClusterError, Span, StoreState};
use nokv_core::engine::prefix_end;
use nokv_core::formats::redis::SYSTEM_BUILDING;
use nokv_proto::attached;
use nokv_proto::v1::{CollectedRegion, Erase, EraseProgress, StoreInfo};
use serde_json::json;

use super::{Admin, POLL_INTERVAL};
use crate::output::plural;
use crate::output::progress::{Progress, Unit};
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// The notes of gateways are cached scripts, under this prefix, and the positions of scan cursors.
const SCRIPT_NOTES: &[u8] = b"script/";
const CURSORS_AT_ONCE: u32 = 256;

/// Whether the regions together have all keys.
fn cover_all_keys(collected: &[CollectedRegion]) -> bool {
    let mut ranges: Vec<_> = collected.iter().flat_map(|of| &of.region).map(|r| (&r.start, &r.end)).collect();
    ranges.sort_unstable();
    let mut covered: Bytes = FIRST_KEY;
    for (start, end) in ranges {
        if *start > covered {
            return false;
        }
        if end.is_empty() {
            return true;
        }
        covered = covered.max(end.clone());
    }
    false
}

impl Admin {
    /// Sleeps, or fails with `what` at the deadline.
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

    /// Returns `None` if the store does not answer now.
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

    /// A gateway deletes the elements of a large collection after its key. Waits for those of earlier
    /// commands.
    fn await_sweeps(&self) -> Result<()> {
        let cluster = self.client.cluster();
        let began = self.wait(cluster.timestamps(1))?;
        let mut rest = Some(Span { keys_only: true, ..SYSTEM.span(SYSTEM_BUILDING, &[], None) });
        while let Some(span) = &rest {
            let page = self.wait(cluster.scan(0, span, 0))?;
            if page.pairs.iter().flat_map(|pair| &pair.value).any(|record| record.version <= began) {
                self.pause(
                    "a Redis collection is not yet deleted; if its gateway has died, start a gateway",
                )?;
            } else {
                rest = page.rest;
            }
        }
        Ok(())
    }

    /// A cursor's position is the name of a key or element. A scan whose position is gone searches for it, or
    /// starts over.
    fn remove_cursors(&self) -> Result<()> {
        let cluster = self.client.cluster();
        let mut rest = Some(Span { keys_only: true, with_expired: true, ..NOTES.span(&[], &[], None) });
        while let Some(span) = rest {
            let page = self.wait(cluster.scan(0, &span, CURSORS_AT_ONCE))?;
            let cursors = page.pairs.into_iter().filter(|pair| !pair.key[1..].starts_with(SCRIPT_NOTES));
            let deletes = Vec::from_iter(cursors.map(|pair| nokv_client::delete(pair.key)));
            if !deletes.is_empty() {
                self.wait(cluster.write(deletes))?;
            }
            rest = page.rest;
        }
        Ok(())
    }

    fn has_key_with(&self, prefix: &[u8]) -> Result<bool> {
        let start = Bytes::copy_from_slice(prefix);
        let end = prefix_end(prefix).unwrap_or_default().into();
        let mut rest = Some(Span { start, end, keys_only: true, with_attached: true, ..Span::default() });
        while let Some(span) = rest {
            let page = self.wait(self.client.cluster().scan(0, &span, 1))?;
            if !page.pairs.is_empty() {
                return Ok(true);
            }
            rest = page.rest;
        }
        Ok(false)
    }

    /// The regions whose start is not the beginning of any existing key, so that it may be a deleted name.
    fn regions_with_stale_start(&self) -> Result<Vec<u64>> {
        let mut found = Vec::new();
        let behind = attached::behind(&[]);
        for region in self.overview()?.0.regions.into_iter().filter_map(|of| of.region) {
            let name = region.start.strip_suffix(&behind[..]).unwrap_or(&region.start);
            // The first byte is the key space, and one more names nobody.
            if name.len() > 2 && !self.has_key_with(name)? {
                found.push(region.id);
            }
        }
        Ok(found)
    }

    fn await_collection(&self, stores: &[StoreInfo], up_to: u64) -> Result<Vec<CollectedRegion>> {
        let progress = Progress::on_stderr("regions", Unit::Steps);
        let mut collected = Vec::<CollectedRegion>::new();
        let id = |of: &CollectedRegion| of.region.as_ref().map(|region| (region.id, region.version));
        loop {
            for store in stores {
                let answer = self.ask_to_erase(store, Erase { up_to, collected: Vec::new() })?;
                collected.extend(answer.into_iter().flat_map(|answer| answer.collected));
            }
            // The first report of a region has the lowest index.
            collected.sort_by_key(id);
            collected.dedup_by_key(|of| id(of));
            progress.at(collected.len() as u64, None);
            if cover_all_keys(&collected) {
                return Ok(collected);
            }
            self.pause(
                "old versions are not yet collected; an open snapshot or a running backup keeps them",
            )?;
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
        let erase = Erase { up_to, collected: admin.await_collection(&stores, up_to)? };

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
                    let what = format!("the erasure has failed on node {}: {}", store.id, progress.error);
                    return Err(Failure::new(
                        what,
                        store.address.clone(),
                        "see its log, and run the command again",
                    ));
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

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Region;

    use super::*;

    #[test]
    fn regions_cover_all_keys_only_without_a_gap() {
        let covers = |ranges: &[(&'static str, &'static str)]| {
            let region = |&(start, end): &(&'static str, &'static str)| CollectedRegion {
                region: Some(Region { start: start.into(), end: end.into(), ..Region::default() }),
                index: 0,
            };
            cover_all_keys(&ranges.iter().map(region).collect::<Vec<_>>())
        };
        assert!(covers(&[("c", ""), ("\x01", "d"), ("a", "b")]));
        assert!(!covers(&[("\x01", "b"), ("c", "")]) && !covers(&[("\x01", "b")]) && !covers(&[("a", "")]));
    }
}
