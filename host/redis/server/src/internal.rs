//! What the other packages of NoKV need from the server. It is not offered to other programs, and changes
//! freely.

pub use nokv_redis_data::commands::Settings;
pub use nokv_redis_data::internal::is_redis_place;
pub use nokv_redis_data::unit::{Audience, Caller, Unit};
pub use nokv_redis_executor::batch::{Notification, Stop, UnitBatch, UnitReport};

pub use crate::acl::Acl;
pub use crate::commands::Table;
pub use crate::executor::leader_runner;
pub use crate::replication::replicas::push_command;
pub use crate::replication::unconfirmed::Directory;
pub use crate::server::access::ports::{Demand, Native, NativePort, Ports, open_port, require_usable_ports};
pub use crate::server::clock::now_ms;
pub use crate::server::diagnostics::role_status;
pub use crate::server::gateway::{Router, import};
pub use crate::server::net::bind_error::is_unix_socket_error;
pub use crate::server::prepare::Parts;
pub use crate::server::remote::Later;
pub use crate::server::simulated::Driven;
pub use crate::server::state::Counters;

/// What a cluster implements for its gateways, and the rows that those keep in it.
#[cfg(feature = "gateway")]
pub mod gateway {
    pub use crate::server::gateway::SharedRow;
    pub use crate::server::gateway::inbound::{ROLE_ROW, check_complete, is_of_role, is_partial_role};
    pub use crate::server::gateway::late_regions::{DueKey, LateRegions, region_timeout_ms};
    pub use crate::server::gateway::router::*;
    pub use crate::server::gateway::row_meters::rows_up_to;
    pub use crate::server::remote::{ClusterVersion, Peer};
    pub use crate::server::request::Cancellation;
}
