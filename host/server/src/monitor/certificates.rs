//! Adds the expiry of this process's certificates to its health endpoints and metrics.

use std::pin::Pin;

use nokv_db::internal::conditions::Condition;
use nokv_metrics::internal::{Need, Source, gauge};
use nokv_net::expiry;
use serde_json::Value as Json;

/// A metrics source, plus the certificates.
pub struct WithCertificates<S>(pub S);

impl<S: Source> Source for WithCertificates<S> {
    fn refresh(&self, need: Need) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            // A client may open no connection for long, and would keep reporting a certificate that has been
            // renewed.
            #[cfg(feature = "cluster")]
            if expiry::seconds_left().iter().any(|(role, _)| *role == "client") {
                nokv_net::Credentials::of_process().reload().await;
            }
            expiry::report();
            self.0.refresh(need).await;
        })
    }

    fn stats(&self) -> Option<Json> {
        self.0.stats()
    }

    fn conditions(&self) -> Vec<Condition> {
        self.0.conditions()
    }

    fn health(&self) -> Json {
        self.0.health()
    }

    fn cluster(&self) -> Option<Json> {
        self.0.cluster()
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
