//! `RANDOMKEY` in a large database: draws a region by its number of keys, and lets its store draw a key.

use std::sync::Arc;

use futures_util::future::try_join_all;
use nokv_client::{BlockingNet, Span};
use nokv_core::formats::redis::SPACES;
use nokv_core::splitmix;
use nokv_db::{Error, Result};
use nokv_redis::store::backend::Table;

use crate::counts::clip;
use crate::gateway::Gateway;
use crate::rows::name_of;

/// How long the regions' key counts are reused. Stale counts only make the draw less uniform.
const WEIGHTS_MS: u64 = 1000;
/// The smallest database that is sampled this way. A smaller one is left to the keyspace's survey, which is
/// exactly uniform.
const KEYS_MIN: u64 = 4096;

/// The range of each region, with the number of keys up to its end.
type Regions = Arc<[(Span, u64)]>;

/// For each space: its regions, and the monotonic time until which they are used.
#[derive(Default)]
pub(crate) struct Weights([(Regions, u64); SPACES]);

/// The most keys that one round draws.
const DRAWS_MAX: usize = 32;

/// The keys that a transaction has drawn ahead, so that a pipeline of `RANDOMKEY` shares its rounds.
#[derive(Default)]
pub(crate) struct Draws {
    /// Each with its space.
    unused: Vec<(u8, Option<Vec<u8>>)>,
    total: usize,
}

impl<N: BlockingNet> Gateway<N> {
    /// See [`nokv_redis::store::backend::Backend::sample_key`].
    pub(crate) fn draw_key(&self, space: u8, seed: u64) -> Result<Option<Vec<u8>>> {
        if !self.reader.may_wait() {
            return Err(Error::WouldBlock);
        }
        let regions = self.weights(space)?;
        let Some((_, keys)) = regions.last().filter(|(_, keys)| *keys >= KEYS_MIN) else { return Ok(None) };

        let count = {
            let draws = &mut *self.draws.lock();
            if let Some((_, key)) = draws.unused.pop_if(|(of, _)| *of == space) {
                return Ok(key);
            }
            (4 * draws.total).clamp(1, DRAWS_MAX)
        };

        let draw = |n: usize| {
            let seed = splitmix::mix(seed.wrapping_add(n as u64));
            let (span, _) = &regions[regions.partition_point(|(_, up_to)| *up_to <= seed % keys)];
            self.shared.cluster().sample_key(span, splitmix::mix(seed))
        };
        let drawn = self.reader.wait(try_join_all((0..count).map(draw)))?;
        // The caller checks that each key is alive in its snapshot.
        self.read(&Vec::from_iter(drawn.iter().flatten().cloned()))?;

        let draws = &mut *self.draws.lock();
        draws.total += count;
        draws.unused = Vec::from_iter(
            drawn.iter().map(|key| (space, key.as_ref().and_then(|key| Some(name_of(key)?.1.to_vec())))),
        );
        Ok(draws.unused.pop().and_then(|(_, key)| key))
    }

    fn weights(&self, space: u8) -> Result<Regions> {
        let (known, until_ms) = self.shared.weights.lock().0[usize::from(space)].clone();
        if self.shared.now_ms() < until_ms {
            return Ok(known);
        }
        let (span, _) = self.layout.span(Table::Keys(space), &[], None)?;
        let mut keys = 0_u64;
        let counted = self.reader.wait(self.shared.cluster().count_keys(self.at()?, 1 << space))?;
        let regions = Regions::from_iter(counted.iter().flatten().map(|of| {
            keys = keys.saturating_add(u64::try_from(of.totals[usize::from(space)].keys).unwrap_or(0));
            (clip(&span, &of.region), keys)
        }));
        self.shared.weights.lock().0[usize::from(space)] =
            (regions.clone(), self.shared.now_ms() + WEIGHTS_MS);
        Ok(regions)
    }
}
