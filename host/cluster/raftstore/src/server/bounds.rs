//! Hides from a token the region bounds outside its rights, because they are parts of other users' keys.
//!
//! A hidden bound moves down to where the token's keys last ended. So each of its keys stays in its region, and
//! the regions still tile the key space: other keys seem to lie in the region of the next visible key.

use nokv_net::{Caller, Level};
use nokv_proto::v1::Region;
use nokv_proto::{Bytes, RESTORE_MARK, ROLE_KEY, spaces};

use super::authorize::covers_all;

/// The rows that every client may read: which Redis database a plain key is in, whether the cluster follows a
/// master, and whether a restore is under way.
pub(super) const OPEN_KEYS: [&[u8]; 3] = [spaces::NUMBERING_KEY, ROLE_KEY, RESTORE_MARK];

/// The keys whose regions a caller may know.
pub struct VisibleKeys {
    /// Each range has an exclusive end, or none. They may overlap.
    ranges: Vec<(Bytes, Option<Bytes>)>,
}

impl VisibleKeys {
    /// Returns `None` if `caller` may read all keys.
    pub fn of(caller: &Caller) -> Option<Self> {
        let Caller::Token(grant) = caller else { return None };
        if covers_all(caller, Level::Read) {
            return None;
        }

        let copy = Bytes::copy_from_slice;
        let rights = grant
            .rights
            .iter()
            .map(|right| (copy(&right.start), (!right.end.is_empty()).then(|| copy(&right.end))));
        let open = OPEN_KEYS.map(|key| (copy(key), Some([key, &[0]].concat().into())));
        // Neither the control region nor the last space holds keys of users.
        let edges = [(Bytes::new(), Some(copy(&[1]))), (copy(&[0xff]), None)];
        Some(Self { ranges: rights.chain(open).chain(edges).collect() })
    }

    /// The first visible key from `key` on, whose region stands for that of `key`.
    pub fn next(&self, key: &Bytes) -> Bytes {
        let ahead = self.ranges.iter().filter(|(_, end)| end.as_ref().is_none_or(|end| key < end));
        ahead.map(|(start, _)| start.max(key)).min().unwrap_or(key).clone()
    }

    /// Replaces the region's bounds. Returns false if it has no visible key, which leaves its range empty.
    pub fn clip(&self, region: &mut Region) -> bool {
        region.start = self.end_of_keys_below(&region.start);
        region.end = self.end_of_keys_below(&region.end);
        region.end.is_empty() || region.start < region.end
    }

    /// As [`VisibleKeys::clip`], for a list that routes no request. A bound at the start of a right stays.
    pub(super) fn clip_for_listing(&self, region: &mut Region) {
        for bound in [&mut region.start, &mut region.end] {
            if self.next(bound) != *bound {
                *bound = self.end_of_keys_below(bound);
            }
        }
    }

    /// The empty bound, which is either end of the key space, stays as it is.
    fn end_of_keys_below(&self, bound: &Bytes) -> Bytes {
        let below = self.ranges.iter().filter(|(start, _)| start < bound);
        below.map(|(_, end)| end.as_ref().map_or(bound, |end| end.min(bound))).max().unwrap_or(bound).clone()
    }
}

#[cfg(test)]
mod tests {
    use nokv_net::{Grant, Right};

    use super::*;

    fn token(ranges: &[(&str, &str)]) -> Caller {
        let right = |(start, end): &(&str, &str)| Right {
            level: Level::Read,
            start: start.as_bytes().to_vec(),
            end: end.as_bytes().to_vec(),
        };
        Caller::Token(Grant { name: "app".into(), rights: ranges.iter().map(right).collect() }.into())
    }

    fn covers(region: &Region, key: &Bytes) -> bool {
        region.start <= *key && (region.end.is_empty() || *key < region.end)
    }

    #[test]
    fn every_key_has_one_region_and_no_hidden_bound_shows() {
        let caller = token(&[("c", "f"), ("e", "g"), ("m", "p")]);
        let visible = VisibleKeys::of(&caller).unwrap();
        let letters: Vec<Bytes> = (b'a'..=b't').map(|letter| vec![letter].into()).collect();

        for step in 1..6 {
            let bounds: Vec<Bytes> = letters.iter().step_by(step).cloned().collect();
            let starts = [Bytes::new()].into_iter().chain(bounds.clone());
            let ends = bounds.into_iter().chain([Bytes::new()]);
            let real: Vec<Region> = starts
                .zip(ends)
                .zip(1..)
                .map(|((start, end), id)| Region { id, start, end, ..Region::default() })
                .collect();
            let mut shown = real.clone();
            shown.retain_mut(|region| visible.clip(region));

            for key in &letters {
                let id_in = |regions: &[Region], key| -> Vec<u64> {
                    regions.iter().filter(|region| covers(region, key)).map(|region| region.id).collect()
                };
                let next = visible.next(key);
                assert_eq!(next == *key, caller.may(Level::Read, key));
                assert_eq!(id_in(&shown, key), id_in(&real, &next), "{key:?}, step {step}");
            }
            for bound in shown.iter().flat_map(|region| [&region.start, &region.end]) {
                let is_edge = [&b""[..], b"\x01", b"g", b"p"].contains(&&bound[..]);
                assert!(is_edge || caller.may(Level::Read, bound), "{bound:?}, step {step}");
            }
        }
    }

    #[test]
    fn a_token_for_all_keys_sees_the_real_bounds() {
        assert!(VisibleKeys::of(&token(&[("", "m"), ("m", "")])).is_none());
    }
}
