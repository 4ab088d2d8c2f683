//! Admission control for large requests and replies. It keeps all clients together below `maxmemory-clients`, so that a
//! burst slows clients down instead of disconnecting them.
//!
//! 1. A client asks before it grows its query buffer or builds a large reply. Small requests never ask.
//! 2. It is admitted while all clients together stay below the soft limit. Otherwise it waits.
//! 3. Requests and replies have a queue each, and the first client of a queue is always admitted. So half-read requests
//!    cannot deadlock each other, and slow uploads do not hold back reads.
//! 4. A client loses its place when its request is answered, or when it stalls. The hard limit bounds stalled clients.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::client::Client;
use super::loan::CacheLoan;
use super::state::State;

/// The soft limit is half of `maxmemory-clients`, within these bounds. Below the lower one, which no memory budget
/// yields, clients are disconnected as in Redis.
const SOFT_BYTES_MIN: usize = 8 << 20;
const SOFT_BYTES_MAX: usize = 512 << 20;
/// The pending output and the reply that a client may have without admission while clients exceed the soft limit.
pub const RATION_BYTES: usize = 32 << 10;
/// A reply of unknown size reserves an eighth of the soft limit, and at most this.
const REPLY_BYTES_MAX: usize = 8 << 20;
/// A client that has not used its socket for this long has stalled.
pub(super) const STALL: Duration = Duration::from_secs(1);
/// The same for a client whose command is running.
const STALL_IN_FLIGHT: Duration = Duration::from_secs(30);

/// What a client needs memory for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Request,
    Reply,
}

/// A queue, and a number in the order of arrival.
pub(super) type PlaceId = (Need, u64);

struct Place {
    client: u64,
    /// Memory that the client is about to use, and that its buffers do not count yet.
    reserved: usize,
    /// The bytes that the client waits for, and how to wake it.
    waiting: Option<(usize, Rc<Notify>)>,
    active: Instant,
}

/// The clients that have asked for memory, in the order of arrival.
#[derive(Default)]
pub(crate) struct Admission {
    places: BTreeMap<PlaceId, Place>,
    last: u64,
    reserved: usize,
    pub(super) loan: Option<CacheLoan>,
}

impl Admission {
    /// Takes back from the caches what clients need, now that their buffers hold `clients_bytes`.
    #[inline]
    pub(super) fn recall_loan(&mut self, clients_bytes: usize) {
        self.loan.iter_mut().for_each(|loan| loan.recall(clients_bytes + self.reserved));
    }

    /// Lends the caches a little more, if clients leave it idle.
    pub(super) fn renew_loan(&mut self, clients_bytes: usize) {
        self.loan.iter_mut().for_each(|loan| loan.tick(clients_bytes + self.reserved));
    }

    fn queue(&self, need: Need) -> impl Iterator<Item = (&PlaceId, &Place)> {
        self.places.range((need, 0)..=(need, u64::MAX))
    }
}

impl State {
    pub(super) fn soft_limit(&self) -> usize {
        match self.config.clients_limit() {
            0 => SOFT_BYTES_MAX,
            limit => (limit / 2).clamp(SOFT_BYTES_MIN, SOFT_BYTES_MAX),
        }
    }

    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.clients_bytes + self.admission.reserved + bytes <= self.soft_limit()
    }

    /// Returns whether the client needs admission for a reply above [`RATION_BYTES`].
    #[doc(hidden)]
    pub fn is_rationed(&self, client: &Client) -> bool {
        !self.has_room_for(0)
            && !client.is_master
            && self.place_of(client).is_none_or(|at| at.waiting.is_some())
    }

    fn place_of(&self, client: &Client) -> Option<&Place> {
        self.admission.places.get(&client.place?)
    }

    /// Asks for `bytes`. If this returns false, `wake` is notified when the client should ask again.
    pub(super) fn admit(
        &mut self,
        client: &mut Client,
        (need, bytes): (Need, usize),
        wake: &Rc<Notify>,
    ) -> bool {
        // The command of a disconnected client may still be running. Nothing would remove its place.
        if !self.clients.contains_key(&client.id) {
            return true;
        }
        if client.place.is_some_and(|(queue, _)| queue != need) {
            self.give_up_place(client);
        }
        self.reserve(client, 0);
        let number = *client.place.get_or_insert_with(|| {
            self.admission.last += 1;
            (need, self.admission.last)
        });
        let is_admitted = self.has_room_for(bytes)
            || self.admission.queue(need).next().is_none_or(|(first, _)| *first == number);
        let waiting = (!is_admitted).then(|| (bytes, wake.clone()));
        self.admission
            .places
            .insert(number, Place { client: client.id, reserved: 0, waiting, active: Instant::now() });
        if is_admitted {
            self.reserve(client, bytes);
            self.admission.recall_loan(self.clients_bytes);
            self.wake_next();
        }
        is_admitted
    }

    /// Asks for a reply of unknown size, or for the one that was denied, as `admit` does.
    #[doc(hidden)]
    pub fn admit_reply(&mut self, client: &mut Client, wake: &Rc<Notify>) -> bool {
        let denied =
            self.place_of(client).and_then(|place| place.waiting.as_ref()).map_or(0, |(bytes, _)| *bytes);
        self.admit(client, (Need::Reply, (self.soft_limit() / 8).min(REPLY_BYTES_MAX).max(denied)), wake)
    }

    /// Asks for a reply that is built already, unless the client's reservation covers it. If this returns false, the
    /// caller discards the reply, and waits in [`State::admit_reply`].
    #[doc(hidden)]
    pub fn admit_built_reply(&mut self, client: &mut Client, bytes: usize) -> bool {
        bytes <= RATION_BYTES
            || self.place_of(client).is_some_and(|place| place.reserved >= bytes)
            || self.admit(client, (Need::Reply, bytes), &Rc::default())
    }

    /// For a client with units in flight: if memory is short, its replies must be sent before the next unit runs. Returns
    /// the signal to wait for.
    #[doc(hidden)]
    pub fn drain(&mut self, client: &mut Client) -> Option<Rc<Notify>> {
        let bytes = client.out.len() + client.sending;
        if bytes <= RATION_BYTES
            || client.close.is_some()
            || (self.has_room_for(bytes) && !self.awaits_memory(client))
        {
            return None;
        }
        self.reserve(client, 0);
        self.note_progress(client);
        client.wake.notify_one();
        Some(client.on_drained.insert(Rc::default()).clone())
    }

    /// Returns whether the client's last request for memory was denied.
    #[doc(hidden)]
    pub fn awaits_memory(&self, client: &Client) -> bool {
        self.place_of(client).is_some_and(|place| place.waiting.is_some())
    }

    /// Replaces the reservation of an admitted client.
    pub(super) fn reserve(&mut self, client: &Client, bytes: usize) {
        let Admission { places, reserved, .. } = &mut self.admission;
        if let Some(place) = client.place.and_then(|number| places.get_mut(&number)) {
            *reserved = *reserved + bytes - std::mem::replace(&mut place.reserved, bytes);
        }
    }

    /// Counts the buffers of a client in place of its reservation, after they have changed.
    pub(super) fn settle_memory(&mut self, client: &mut Client) {
        self.note_bytes(client);
        if !client.in_flight {
            self.reserve(client, 0);
        }
        self.wake_next();
    }

    /// Records that an admitted client has sent or received a substantial part of its data.
    pub(super) fn note_progress(&mut self, client: &Client) {
        if let Some(place) = client.place.and_then(|number| self.admission.places.get_mut(&number)) {
            place.active = Instant::now();
        }
    }

    /// Removes a client from the queue.
    #[doc(hidden)]
    pub fn give_up_place(&mut self, client: &mut Client) {
        if let Some(place) = client.place.take().and_then(|number| self.admission.places.remove(&number)) {
            self.admission.reserved -= place.reserved;
            place.waiting.inspect(|(_, wake)| wake.notify_one());
            self.wake_next();
        }
    }

    /// Takes their places from the clients that have stalled at `now`.
    pub(super) fn remove_stalled(&mut self, now: Instant) {
        let has_stalled = |place: &Place| {
            let client = self.clients.get(&place.client)?;
            let is_running = client.borrow().in_flight && client.borrow().on_drained.is_none();
            let limit = if is_running { STALL_IN_FLIGHT } else { STALL };
            (place.waiting.is_none() && now.duration_since(place.active) > limit).then(|| client.clone())
        };
        for client in self.admission.places.values().filter_map(has_stalled).collect::<Vec<_>>() {
            self.give_up_place(&mut client.borrow_mut());
        }
        // A client that was woken may be unable to ask again, for example because it no longer reads its replies.
        for need in [Need::Request, Need::Reply] {
            if let Some((_, first)) = self.admission.places.range_mut((need, 0)..=(need, u64::MAX)).next()
                && let Some((_, wake)) = first.waiting.take()
            {
                first.active = now;
                wake.notify_one();
            }
        }
        self.wake_next();
    }

    /// Wakes the first waiting client of each queue, if it would be admitted. Its admission wakes the next one.
    fn wake_next(&self) {
        if self.admission.places.is_empty() {
            return;
        }
        for need in [Need::Request, Need::Reply] {
            let mut places = self.admission.queue(need).enumerate();
            if let Some((at, (bytes, wake))) =
                places.find_map(|(at, (_, place))| Some((at, place.waiting.as_ref()?)))
                && (at == 0 || self.has_room_for(*bytes))
            {
                wake.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::server::client::ClientRef;

    const MIB: usize = 1 << 20;

    /// A state with a soft limit of 8 MiB, and three clients.
    fn state() -> (State, [ClientRef; 3]) {
        let config = Config { clients_bytes_max: 16 * MIB, ..Config::default() };
        let mut state = State::new(config).expect("a state");
        let clients = [1, 2, 3].map(|id| {
            let client = Client::new(id, String::new(), String::new(), state.common.clone());
            let client = Rc::new(std::cell::RefCell::new(client));
            state.clients.insert(id, client.clone());
            client
        });
        (state, clients)
    }

    fn ask(state: &mut State, client: &ClientRef, mib: usize) -> bool {
        state.admit(&mut client.borrow_mut(), (Need::Request, mib * MIB), &Rc::default())
    }

    #[test]
    fn admit_lets_only_the_first_client_exceed_the_soft_limit() {
        let (mut state, [a, b, c]) = state();
        assert_eq!([&a, &b, &c].map(|client| ask(&mut state, client, 3)), [true, true, false]);
        assert_eq!([&b, &a].map(|client| ask(&mut state, client, 12)), [false, true]);
        state.give_up_place(&mut a.borrow_mut());
        assert_eq!([&b, &c, &a].map(|client| ask(&mut state, client, 12)), [true, false, false]);
    }

    #[test]
    fn admit_reply_succeeds_beside_an_upload_that_exceeds_the_soft_limit() {
        let (mut state, [upload, first, second]) = state();
        assert!(ask(&mut state, &upload, 12));
        let admitted =
            [first, second].map(|client| state.admit_reply(&mut client.borrow_mut(), &Rc::default()));
        assert_eq!(admitted, [true, false]);
    }

    #[test]
    fn admit_gives_a_disconnected_client_no_place() {
        let (mut state, [gone, next, _]) = state();
        state.clients.remove(&1);
        assert!(ask(&mut state, &gone, 12) && ask(&mut state, &next, 12));
    }

    #[test]
    fn remove_stalled_frees_the_reservation_of_a_silent_client_but_not_of_a_running_one() {
        let (mut state, [silent, running, waiting]) = state();
        assert!(ask(&mut state, &running, 4) && ask(&mut state, &silent, 4));
        running.borrow_mut().in_flight = true;
        assert!(!ask(&mut state, &waiting, 4));
        state.remove_stalled(Instant::now() + 2 * STALL);
        assert_eq!([5, 4].map(|mib| ask(&mut state, &waiting, mib)), [false, true]);
    }
}
