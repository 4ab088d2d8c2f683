//! Log line formats. A node's store id is added to every line, regardless of the thread that logs it.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value as Json, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// `--log-format`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Time, level, message, then NAME=VALUE
    #[default]
    Text,
    /// One JSON object per line, with time, severity, target and message
    Json,
}

/// Formats `tracing` events as log lines.
pub(crate) struct Lines {
    pub format: Format,
    pub node: Option<u64>,
}

/// The store id of a node that was started without one; 0 until it is assigned.
static ASSIGNED_ID: AtomicU64 = AtomicU64::new(0);

/// Adds a node's store id to all further lines, if it was unknown when the log was started.
#[cfg(feature = "cluster")]
pub(crate) fn set_node(id: u64) {
    ASSIGNED_ID.store(id, Ordering::Relaxed);
}

/// Collects the fields of an event into a JSON object.
struct Fields(Json);

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0[field.name()] = value.into();
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0[field.name()] = value.into();
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0[field.name()] = value.into();
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0[field.name()] = value.into();
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0[field.name()] = format!("{value:?}").into();
    }
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let assigned = Some(ASSIGNED_ID.load(Ordering::Relaxed)).filter(|id| *id != 0);
        let node = self.node.and_then(|id| if id == 0 { assigned } else { Some(id) });

        if self.format == Format::Text {
            let mut line = String::new();
            tracing_subscriber::fmt::format().format_event(context, Writer::new(&mut line), event)?;
            return match node {
                Some(node) => writeln!(out, "{} node={node}", line.trim_end()),
                None => out.write_str(&line),
            };
        }

        // The key is "severity" because compaction events have a field named "level".
        let mut fields = Fields(json!({
            "time": humantime::format_rfc3339_micros(std::time::SystemTime::now()).to_string(),
            "severity": event.metadata().level().as_str(),
            "target": event.metadata().target(),
        }));
        if let Some(node) = node {
            fields.0["node"] = node.into();
        }
        event.record(&mut fields);
        writeln!(out, "{}", fields.0)
    }
}
