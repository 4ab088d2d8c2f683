//! Writes the Prometheus text format, version 0.0.4.

use std::fmt::Write;

use nokv_net::internal::audit::Port;
use serde_json::Value as Json;

/// The content type of the response.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Appends the number of denials on each port of the process.
pub(crate) fn render_denials(text: &mut String) {
    let name = "nokv_access_denied_total";
    let help =
        "Connections, logins and requests that access control has refused. The audit log has the details.";
    totals(text, name, help, "port", &Port::ALL.map(|port| (port.name(), port.denials())));
}

/// Appends `nokv_build_info` and `nokv_healthy` to `text`.
pub fn render_process(text: &mut String, process: &Json, is_healthy: bool) {
    head(text, "nokv_build_info", "gauge", "Always 1; the label is the NoKV version.");
    let version = process.get("version").and_then(Json::as_str).unwrap_or("");
    sample(text, "nokv_build_info", "", &[("version", version.to_owned())], "1");
    head(
        text,
        "nokv_healthy",
        "gauge",
        "0 if a failure prevents writes, otherwise 1; a database that is read-only or has a full disk still counts as healthy. See /health.",
    );
    sample(text, "nokv_healthy", "", &[], if is_healthy { "1" } else { "0" });
}

/// Appends a gauge whose samples have one label, or no label if `label` is empty.
pub fn gauge(text: &mut String, name: &str, help: &str, label: &str, samples: &[(impl ToString, f64)]) {
    head(text, name, "gauge", help);
    for (of, value) in samples {
        let labels = [(label, of.to_string())];
        sample(text, name, "", if label.is_empty() { &[] } else { &labels }, &value.to_string());
    }
}

/// Appends a counter without labels.
pub fn total(text: &mut String, name: &str, help: &str, value: u64) {
    head(text, name, "counter", help);
    sample(text, name, "", &[], &value.to_string());
}

/// Appends a counter whose samples have one label.
pub fn totals(text: &mut String, name: &str, help: &str, label: &str, samples: &[(&str, u64)]) {
    head(text, name, "counter", help);
    for (of, value) in samples {
        sample(text, name, "", &[(label, (*of).to_owned())], &value.to_string());
    }
}

/// Appends the lines that precede the samples of a metric. `kind` is its type in the text format.
pub(super) fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    // Writing to a string does not fail.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

pub(super) fn sample(text: &mut String, name: &str, suffix: &str, labels: &[(&str, String)], value: &str) {
    text.push_str(name);
    text.push_str(suffix);
    for (at, (label, value)) in labels.iter().enumerate() {
        // Writing to a string does not fail.
        let _ = write!(text, "{}{label}=\"", if at == 0 { "{" } else { "," });
        for c in value.chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                '"' => text.push_str("\\\""),
                '\n' => text.push_str("\\n"),
                c => text.push(c),
            }
        }
        text.push('"');
    }
    if !labels.is_empty() {
        text.push('}');
    }
    let _ = writeln!(text, " {value}");
}
