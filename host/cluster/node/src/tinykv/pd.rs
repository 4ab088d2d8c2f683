//! The service `pb.PD`, the placement driver API of the Go original.
//!
//! Stores of this release do not use it for heartbeats. Heartbeats sent to it are validated as in the Go
//! original, and then ignored.

use nokv_net::{Call, Level, Serving};
use nokv_proto::pb::pd_server::SERVICE_NAME;
use nokv_proto::pb::{
    AllocIdRequest, AllocIdResponse, GetRegionByKeyRequest, GetRegionByKeyResponse, RegionHeartbeatRequest,
    RegionHeartbeatResponse, RemoveRegionRequest, RemoveRegionResponse, StoreHeartbeatRequest,
    StoreHeartbeatResponse, TsoRequest, TsoResponse,
};
use nokv_proto::tonic::Status;

use super::control::Control;
use super::unary;

/// The maximum number of timestamps or ids in one request.
pub const COUNT_MAX: u64 = 1 << 16;

/// The gRPC service `pb.PD`.
pub struct Service(pub Control);

/// Validates the requested number of timestamps or ids. 0 is treated as 1.
fn count_of(count: u64) -> Result<u32, Status> {
    let too_many = || Status::invalid_argument(format!("count {count} exceeds the limit of {COUNT_MAX}"));
    u32::try_from(count.max(1)).ok().filter(|count| u64::from(*count) <= COUNT_MAX).ok_or_else(too_many)
}

fn check(id: u64, what: &str) -> Result<(), Status> {
    if id == 0 { Err(Status::invalid_argument(format!("the request has no {what} id"))) } else { Ok(()) }
}

/// Heartbeats and region removal need the admin permission. Timestamps, ids and region lookups are open to
/// all authenticated clients.
fn require_admin(call: &Call) -> Result<(), Status> {
    call.caller().require_all(Level::Admin).map_err(Status::permission_denied)
}

impl nokv_net::Service for Service {
    fn name(&self) -> &'static str {
        SERVICE_NAME
    }

    fn message_bytes_max(&self) -> usize {
        unary::REQUEST_BYTES_MAX
    }

    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
        Some(match method {
            "StoreHeartbeat" => Box::pin(unary::serve(call, |request| self.store_heartbeat(call, request))),
            "RegionHeartbeat" => Box::pin(unary::serve(call, |request| self.region_heartbeat(call, request))),
            "RemoveRegion" => Box::pin(unary::serve(call, |request| self.remove_region(call, request))),
            "GetRegionByKey" => Box::pin(unary::serve(call, |request| self.get_region_by_key(call, request))),
            "AllocID" => Box::pin(unary::serve(call, |request| self.alloc_id(request))),
            "Tso" => Box::pin(unary::serve(call, |request| self.tso(request))),
            _ => return None,
        })
    }
}

impl Service {
    async fn store_heartbeat(
        &self,
        call: &Call,
        request: StoreHeartbeatRequest,
    ) -> Result<StoreHeartbeatResponse, Status> {
        require_admin(call)?;
        check(request.store_id, "store")?;
        Ok(StoreHeartbeatResponse { accepted: true, operations: Vec::new() })
    }

    async fn region_heartbeat(
        &self,
        call: &Call,
        request: RegionHeartbeatRequest,
    ) -> Result<RegionHeartbeatResponse, Status> {
        require_admin(call)?;
        let reported = request.region.unwrap_or_default();
        check(reported.id, "region")?;
        if let Some(known) = self.0.region(call.caller(), &reported.start_key).await? {
            let is_longer = !known.end_key.is_empty()
                && (reported.end_key.is_empty() || reported.end_key > known.end_key);
            if known.id != reported.id || is_longer {
                return Err(Status::failed_precondition("the range overlaps another region"));
            }
            if (reported.epoch_version, reported.epoch_conf_version)
                < (known.epoch_version, known.epoch_conf_version)
            {
                return Err(Status::failed_precondition("the region has a newer epoch"));
            }
        }
        Ok(RegionHeartbeatResponse { accepted: true })
    }

    async fn remove_region(
        &self,
        call: &Call,
        request: RemoveRegionRequest,
    ) -> Result<RemoveRegionResponse, Status> {
        require_admin(call)?;
        check(request.region_id, "region")?;
        Ok(RemoveRegionResponse { removed: false })
    }

    async fn get_region_by_key(
        &self,
        call: &Call,
        request: GetRegionByKeyRequest,
    ) -> Result<GetRegionByKeyResponse, Status> {
        let region = self.0.region(call.caller(), &request.key).await?;
        let not_found = region.is_none();
        Ok(GetRegionByKeyResponse { region, not_found })
    }

    async fn alloc_id(&self, request: AllocIdRequest) -> Result<AllocIdResponse, Status> {
        let range = self.0.ids(count_of(request.count)?).await?;
        Ok(AllocIdResponse { first_id: range.first, count: range.count.into() })
    }

    async fn tso(&self, request: TsoRequest) -> Result<TsoResponse, Status> {
        let count = count_of(request.count)?;
        let timestamp = self.0.timestamps(count).await?;
        Ok(TsoResponse { timestamp, count: count.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_of_zero_means_one_and_an_excessive_count_is_rejected() {
        let of = |count| count_of(count).ok();
        assert_eq!((of(0), of(1), of(65_536)), (Some(1), Some(1), Some(65_536)));
        assert_eq!((of(65_537), of(u64::MAX)), (None, None));
    }
}
