//! Adds the expiry of this process's certificates to its health endpoints and metrics.
//!
//! An expired server certificate fails `/health` and `/ready`, but not `/live`: a restart would not renew it.

use std::pin::Pin;

use nokv_metrics::internal::{Condition, Need, Source, gauge};
use nokv_net::expiry::{self, stops_clients, warning};
use serde_json::Value as Json;

/// A metrics source, plus the certificates.
pub(crate) struct WithCertificates<S>(pub(crate) S);

/// Returns why new connections fail, if they do.
fn outage(certificates: &[(&str, i64)]) -> Option<String> {
    let (role, left) = certificates.iter().find(|(role, left)| stops_clients(role, *left))?;
    warning(role, *left)
}

/// Returns why new connections fail that depend on the certificate of `role`, if they do.
pub(crate) fn expired(role: &str) -> Option<String> {
    let mut certificates = expiry::seconds_left();
    certificates.retain(|(of, _)| *of == role);
    outage(&certificates)
}

fn add_to(mut condition: Condition, certificates: &[(&str, i64)]) -> Condition {
    let mut warnings = condition.health["warnings"].as_array().cloned().unwrap_or_default();
    warnings.extend(certificates.iter().filter_map(|(role, left)| warning(role, *left)).map(Json::from));
    condition.health["warnings"] = warnings.into();
    if let Some(cause) = outage(certificates).filter(|_| condition.is_healthy) {
        condition.is_healthy = false;
        condition.health["cause"] = cause.into();
    }
    condition
}

impl<S: Source> Source for WithCertificates<S> {
    fn refresh(&self, need: Need) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            // A client may open no connection for long, and would keep reporting a certificate that has been renewed.
            #[cfg(feature = "cluster")]
            if expiry::seconds_left().iter().any(|(role, _)| *role == "client") {
                nokv_net::Credentials::of_process().reload().await;
            }
            self.0.refresh(need).await;
        })
    }

    fn stats(&self) -> Option<Json> {
        self.0.stats()
    }

    fn condition(&self) -> Condition {
        add_to(self.0.condition(), &expiry::seconds_left())
    }

    fn cluster(&self) -> Option<Json> {
        self.0.cluster()
    }

    fn why_dead(&self) -> Option<String> {
        self.0.why_dead()
    }

    /// A node's source decides on the node certificate, because its Redis gateway may still serve clients.
    fn why_unready(&self) -> Option<String> {
        expired("Redis").or_else(|| self.0.why_unready())
    }

    fn process(&self) -> Json {
        self.0.process()
    }

    fn add_metrics(&self, text: &mut String) {
        self.0.add_metrics(text);
        let samples: Vec<(&str, f64)> =
            expiry::seconds_left().into_iter().map(|(role, left)| (role, left as f64)).collect();
        if !samples.is_empty() {
            let help = "Time until a certificate that this process uses expires; negative afterwards.";
            gauge(text, "nokv_certificate_expires_in_seconds", help, "certificate", &samples);
        }
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        self.0.more()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_expired_server_certificate_is_unhealthy() {
        let healthy = || Condition { is_healthy: true, health: json!({"warnings": ["disk"]}) };
        let warned = add_to(healthy(), &[("CA", -1), ("node", 1 << 30)]);
        assert!(warned.is_healthy);
        assert_eq!(warned.health["warnings"], json!(["disk", "the CA certificate has expired"]));
        let failed = add_to(healthy(), &[("Redis", -1)]);
        assert!(!failed.is_healthy);
        assert_eq!(failed.health["cause"], "the Redis certificate has expired");
    }
}
