//! `WAIT` and `WAITAOF`. The replicas that they count are the followers of the regions that this gateway has
//! written.

use super::Frontend;
use crate::resp::reply::Reply;
use crate::server::clients::client::{ClientRef, Unblock};

impl Frontend {
    /// Answers a blocked client once `wanted` followers have the writes. Until then, its timeout reports the
    /// last count.
    pub(super) fn wait_for_copies(
        &self,
        client: ClientRef,
        wanted: u32,
        reply_of: Box<dyn Fn(u32) -> Reply>,
    ) {
        let since = client.borrow().blocked.as_ref().map(|blocked| blocked.since);
        self.spawn(|task| {
            let report = move |count| {
                match &mut client.borrow_mut().blocked {
                    Some(blocked) if Some(blocked.since) == since => blocked.otherwise = reply_of(count),
                    _ => return false,
                }
                count < wanted || !task.server().state.stop_waiting(&client, Unblock::AsTimeout)
            };
            self.router.count_copies(wanted, Box::new(report))
        });
    }
}
