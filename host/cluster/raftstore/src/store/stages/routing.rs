//! Routes client commands: the store answers those about itself, and queues the others in their replica's
//! inbox.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, NotLeader, Request, StoreInfo};

use crate::group::{Now, Reply, Ticket, control};
use crate::refusal::refused;
use crate::region::covers;
use crate::store::{Outbox, Store};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(in crate::store) fn call(
        &mut self,
        now: Now,
        ticket: Ticket,
        mut request: Request,
        out: &mut Outbox<V, I>,
    ) -> Result<()> {
        if let Some(Command::NewStoreId(new)) = &mut request.command {
            // A store that was named at bootstrap and has not started yet is missing from the cluster map.
            new.taken = self.all_addresses().into_iter().map(|(id, _)| id).collect();
        }
        request.any_replica &= !self.health.is_unreadable;
        self.check_sender(&mut request);
        if matches!(request.command, Some(Command::Changes(_))) {
            self.note_feed(now);
        }

        let answer = match &request.command {
            Some(Command::Status(_)) if request.with_details => {
                Answer::StatusAnswer(self.detailed_status(now)?)
            }
            Some(Command::Status(_)) if request.brief => Answer::StatusAnswer(self.brief_status()),
            Some(Command::Status(_)) => Answer::StatusAnswer(self.status()),
            Some(Command::Init(init)) => self.init(init)?,
            Some(Command::Form(form)) => self.form(*form)?,
            Some(Command::Enlist(enlist)) => self.enlist(enlist)?,
            _ if request.cluster != self.cluster() || self.cluster() == 0 => {
                refused(Why::OtherCluster(self.cluster()))
            }
            Some(Command::Erase(erase)) => Answer::EraseProgress(self.erase(erase, now)),
            Some(Command::Poll(poll)) => self.poll(poll, &request, now),
            Some(Command::AwaitChange(wait)) => {
                self.await_change(now, ticket, wait.clone(), out);
                return Ok(());
            }
            Some(Command::Locate(locate)) => self.locate(&locate.key)?,
            _ => match self.admit(&mut request) {
                Ok(()) if request.take_timestamps > 0 => {
                    self.call_stamped(now, ticket, request, out);
                    return Ok(());
                }
                Ok(()) => {
                    self.call_group(now, ticket, request, out);
                    return Ok(());
                }
                Err(why) => refused(why),
            },
        };

        out.replies.push((ticket, Reply::Answer(answer)));
        Ok(())
    }

    pub(in crate::store) fn call_group(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        out: &mut Outbox<V, I>,
    ) {
        let region = request.region;
        if self.is_silenced() {
            let why = Why::NotLeader(NotLeader { region, leader: None, store: None });
            return out.replies.push((ticket, Reply::Answer(refused(why))));
        }

        let is_here = self.reads_without_waking(&request) || self.wake_all(region);
        let Some(group) =
            self.groups.get_mut(&region).filter(|group| is_here && group.region().is_initialized())
        else {
            return out.replies.push((ticket, Reply::Answer(refused(Why::UnknownRegion(region)))));
        };
        if let Some(estimate) = self.clock.reading(now.mono_ms) {
            group.set_time_ms(estimate.time_ms);
        }

        self.resources.lend_to(group);
        group.set_exhausted(&self.health.exhausted);
        group.queue_call(ticket, request);
    }

    fn locate(&self, key: &[u8]) -> Result<Answer> {
        let is_here = !self.snapshots.is_paused(&control::REGION);
        if !is_here || self.groups.get(&control::REGION).is_none_or(|group| !group.region().is_initialized())
        {
            let store = self.reports.control_store().and_then(|id| {
                Some(StoreInfo {
                    id,
                    address: self.directory.addresses.current().get(&id)?.clone(),
                    ..StoreInfo::default()
                })
            });
            return Ok(refused(Why::NotLeader(NotLeader { region: control::REGION, leader: None, store })));
        }

        let Some(region) = control::map::locate(&self.db, key)? else {
            return Ok(refused(Why::retry_after_ms(10)));
        };
        // A local replica's descriptor may be newer than the one in the region map.
        let own = self
            .groups
            .values()
            .find(|group| group.region().version >= region.version.max(1) && covers(group.region(), key));
        let leader = own.and_then(|group| group.raft().leader()).unwrap_or_default();
        let region = own.map_or(region, |group| group.region().clone());

        let mut stores = control::map::stores(&self.db)?;
        for store in &mut stores {
            if let Some(address) = self.directory.addresses.current().get(&store.id) {
                store.address.clone_from(address);
            }
        }
        Ok(Answer::Location(v1::Location { region: Some(region), stores, leader }))
    }
}
