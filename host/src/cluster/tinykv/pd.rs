//! The service `pb.PD`.
//!
//! Stores of this release tell the cluster about themselves in their own way. So reports to this service are checked as NoKV 0.7
//! checks them, and change nothing.

use std::sync::Arc;

use nokv_net::{Caller, Level};
use nokv_proto::pb::pd_server::Pd;
use nokv_proto::pb::{
    AllocIdRequest, AllocIdResponse, GetRegionByKeyRequest, GetRegionByKeyResponse, RegionHeartbeatRequest,
    RegionHeartbeatResponse, RemoveRegionRequest, RemoveRegionResponse, StoreHeartbeatRequest,
    StoreHeartbeatResponse, TsoRequest, TsoResponse,
};
use nokv_proto::tonic::{self, Request, Response, Status};

use super::control::Control;

/// Timestamps or ids in one request.
pub const COUNT_MAX: u64 = 1 << 16;

/// See the module.
pub struct Service(pub Arc<Control>);

/// How many are asked for: none stands for one.
fn count_of(count: u64) -> Result<u32, Status> {
    let too_many = || Status::invalid_argument(format!("{count} at once, of 1 to {COUNT_MAX}"));
    u32::try_from(count.max(1)).ok().filter(|count| u64::from(*count) <= COUNT_MAX).ok_or_else(too_many)
}

fn check(id: u64, what: &str) -> Result<(), Status> {
    if id == 0 { Err(Status::invalid_argument(format!("the request names no {what}"))) } else { Ok(()) }
}

/// Reports are for those who run the cluster. Time, ids and the map are for every client that was let in.
fn require_admin<T>(request: &Request<T>) -> Result<(), Status> {
    Caller::of(request)?.require_all(Level::Admin).map_err(Status::permission_denied)
}

#[tonic::async_trait]
impl Pd for Service {
    async fn store_heartbeat(
        &self,
        request: Request<StoreHeartbeatRequest>,
    ) -> Result<Response<StoreHeartbeatResponse>, Status> {
        require_admin(&request)?;
        check(request.into_inner().store_id, "store")?;
        Ok(Response::new(StoreHeartbeatResponse { accepted: true, operations: Vec::new() }))
    }

    async fn region_heartbeat(
        &self,
        request: Request<RegionHeartbeatRequest>,
    ) -> Result<Response<RegionHeartbeatResponse>, Status> {
        require_admin(&request)?;
        let told = request.into_inner().region.unwrap_or_default();
        check(told.id, "region")?;
        if let Some(known) = self.0.region(&told.start_key).await? {
            let is_longer =
                !known.end_key.is_empty() && (told.end_key.is_empty() || told.end_key > known.end_key);
            if known.id != told.id || is_longer {
                return Err(Status::failed_precondition("the range overlaps another region"));
            }
            if (told.epoch_version, told.epoch_conf_version) < (known.epoch_version, known.epoch_conf_version)
            {
                return Err(Status::failed_precondition("the region has a newer epoch"));
            }
        }
        Ok(Response::new(RegionHeartbeatResponse { accepted: true }))
    }

    async fn remove_region(
        &self,
        request: Request<RemoveRegionRequest>,
    ) -> Result<Response<RemoveRegionResponse>, Status> {
        require_admin(&request)?;
        check(request.into_inner().region_id, "region")?;
        Ok(Response::new(RemoveRegionResponse { removed: false }))
    }

    async fn get_region_by_key(
        &self,
        request: Request<GetRegionByKeyRequest>,
    ) -> Result<Response<GetRegionByKeyResponse>, Status> {
        let region = self.0.region(&request.into_inner().key).await?;
        let not_found = region.is_none();
        Ok(Response::new(GetRegionByKeyResponse { region, not_found }))
    }

    async fn alloc_id(&self, request: Request<AllocIdRequest>) -> Result<Response<AllocIdResponse>, Status> {
        let range = self.0.ids(count_of(request.into_inner().count)?).await?;
        Ok(Response::new(AllocIdResponse { first_id: range.first, count: range.count.into() }))
    }

    async fn tso(&self, request: Request<TsoRequest>) -> Result<Response<TsoResponse>, Status> {
        let count = count_of(request.into_inner().count)?;
        let timestamp = self.0.timestamps(count).await?;
        Ok(Response::new(TsoResponse { timestamp, count: count.into() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn none_is_one_and_too_many_are_refused() {
        let of = |count| count_of(count).ok();
        assert_eq!((of(0), of(1), of(65_536)), (Some(1), Some(1), Some(65_536)));
        assert_eq!((of(65_537), of(u64::MAX)), (None, None));
    }
}
