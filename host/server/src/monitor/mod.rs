//! The metrics endpoint of a server.

use nokv_metrics::internal::{Listener, Source};
use nokv_metrics::{MetricsOptions, MetricsServer, ServeError};

use crate::{Error, Result};

#[cfg(any(feature = "tls", feature = "cluster"))]
mod certificates;
#[cfg(any(feature = "tls", feature = "cluster"))]
pub use certificates::WithCertificates;

/// Converts a metrics server error into a failure with a hint.
pub fn not_served(error: &ServeError) -> Error {
    let next = match error {
        ServeError::NotLoopback(_) => "use 127.0.0.1, or add --metrics-allow-remote: there is no password",
        ServeError::Listen { .. } => "use another port; 0 picks a free one",
        _ => "use HOST:PORT, or PORT for 127.0.0.1",
    };
    Error::new(error.to_string(), "--metrics-addr", next).about_flag("metrics-addr")
}

/// Serves the metrics of an embedded database, and of this process's certificates.
pub fn serve_source(
    source: impl Source + 'static,
    addr: &str,
    options: MetricsOptions,
) -> Result<MetricsServer> {
    #[cfg(any(feature = "tls", feature = "cluster"))]
    let source = WithCertificates(source);
    Listener::bind(addr, options)
        .and_then(|listener| MetricsServer::start(listener, Box::new(source)))
        .map_err(|error| not_served(&error))
}
