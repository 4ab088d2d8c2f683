//! What the other packages of NoKV need from the server. It is not offered to other programs, and changes
//! freely.

pub use nokv_redis_data::commands::Settings;
pub use nokv_redis_data::internal::is_redis_place;
pub use nokv_redis_data::unit::{Audience, Caller, Unit};
pub use nokv_redis_executor::batch::{Notification, Stop, UnitBatch, UnitReport};

pub use crate::executor::{Request, WOULD_BLOCK, borrowed, is_use, leader_runner, would_block};
pub use crate::replication::unconfirmed::Directory;
pub use crate::server::access::ports::{Demand, Native, NativePort, Ports, open_port, require_usable_ports};
pub use crate::server::attempt::{Attempt, Pace, Ran, Response};
pub use crate::server::dispatch::{CONTENDED, Flight, Job, Mode, Scheduler, TRIES, Task, Ticket};
pub use crate::server::net::bind_error::is_unix_socket_error;
pub use crate::server::pending::{Deferral, Pending, declared_keys};
pub use crate::server::prepare::Parts;
pub use crate::server::remote::routing::Routing;
pub use crate::server::remote::{
    Change, ClusterVersion, Connector, Event, KeyCount, Later, Peer, Remote, Scoped, Statistics, Subscribers,
    Subscription, Topic, peer_query,
};
pub use crate::server::request::{Cancellation, Meter};
pub use crate::server::state::Shared;
