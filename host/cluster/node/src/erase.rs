//! The steps of an erasure that concern the whole cluster. Each store then rewrites its own files.

use nokv_client::space::FIRST_KEY;
use nokv_client::space::front::{NOTES, SYSTEM};
use nokv_client::{Bytes, Client, Span};
use nokv_core::formats::redis::SYSTEM_BUILDING;
use nokv_core::keys::prefix_end;
use nokv_proto::attached;
use nokv_proto::v1::{CollectedRegion, Erase, EraseProgress, StoreInfo};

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

/// The caller of an erasure, which supplies the client, the deadline and the error messages.
pub trait Eraser {
    /// Why the erasure has stopped.
    type Error;

    /// An administrator's client.
    fn client(&self) -> &Client;

    /// Completes one request of the client.
    fn wait<T>(&self, request: impl Future<Output = nokv_client::Result<T>>) -> Result<T, Self::Error>;

    /// Sleeps before the next poll, or fails with `what` at the deadline.
    fn pause(&self, what: &str) -> Result<(), Self::Error>;

    /// Returns `None` if the store does not answer now.
    fn ask_to_erase(&self, store: &StoreInfo, erase: Erase) -> Result<Option<EraseProgress>, Self::Error>;

    /// A gateway deletes the elements of a large collection after its key. Waits for those of earlier
    /// commands.
    fn await_sweeps(&self) -> Result<(), Self::Error> {
        let cluster = self.client().cluster();
        let began = self.wait(cluster.timestamps(1))?;
        let mut rest = Some(Span { keys_only: true, ..SYSTEM.span(SYSTEM_BUILDING, &[], None) });
        while let Some(span) = &rest {
            let page = self.wait(cluster.scan_stored(0, span, 0))?;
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

    /// Gateways of 0.8.0 stored the positions of scans, which are names of keys or elements.
    fn remove_cursors(&self) -> Result<(), Self::Error> {
        let cluster = self.client().cluster();
        let mut rest = Some(Span { keys_only: true, with_expired: true, ..NOTES.span(&[], &[], None) });
        while let Some(span) = rest {
            let page = self.wait(cluster.scan_stored(0, &span, CURSORS_AT_ONCE))?;
            let cursors = page.pairs.into_iter().filter(|pair| !pair.key[1..].starts_with(SCRIPT_NOTES));
            let deletes = Vec::from_iter(cursors.map(|pair| nokv_client::delete(pair.key)));
            if !deletes.is_empty() {
                self.wait(cluster.write(deletes))?;
            }
            rest = page.rest;
        }
        Ok(())
    }

    fn has_key_with(&self, prefix: &[u8]) -> Result<bool, Self::Error> {
        let start = Bytes::copy_from_slice(prefix);
        let end = prefix_end(prefix).unwrap_or_default().into();
        let mut rest = Some(Span { start, end, keys_only: true, with_attached: true, ..Span::default() });
        while let Some(span) = rest {
            let page = self.wait(self.client().cluster().scan_stored(0, &span, 1))?;
            if !page.pairs.is_empty() {
                return Ok(true);
            }
            rest = page.rest;
        }
        Ok(false)
    }

    /// The regions whose start is not the beginning of any existing key, so that it may be a deleted name.
    fn regions_with_stale_start(&self) -> Result<Vec<u64>, Self::Error> {
        let mut found = Vec::new();
        let behind = attached::behind(&[]);
        for region in
            self.wait(self.client().cluster().overview())?.regions.into_iter().filter_map(|of| of.region)
        {
            let name = region.start.strip_suffix(&behind[..]).unwrap_or(&region.start);
            // The first byte is the key space, and one more names nobody.
            if name.len() > 2 && !self.has_key_with(name)? {
                found.push(region.id);
            }
        }
        Ok(found)
    }

    /// Waits until every region has collected its garbage up to `up_to`. `progress` receives the number of
    /// regions that have.
    fn await_collection(
        &self,
        stores: &[StoreInfo],
        up_to: u64,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<CollectedRegion>, Self::Error> {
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
            progress(collected.len() as u64);
            if cover_all_keys(&collected) {
                return Ok(collected);
            }
            self.pause(
                "old versions are not yet collected; an open snapshot or a running backup keeps them",
            )?;
        }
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
