//! The status web page of a running process, the browser counterpart of `nokv top`.
//!
//! ```text
//! page.html   headings and empty containers    page.js    polls /debug/vars and fills the containers
//! page.css    light, dark, narrow              icon.svg   the icon
//! ```
//! 1. All files are embedded in the binary. [`POLICY`] allows requests only to this server and no script but
//!    `page.js`.
//! 2. Keys and other user data are inserted as text, never as HTML: `page.js` creates elements and sets their
//!    text.
//! 3. The page takes each statistic's unit and help from `/statistics.json`, which is no API.

use hyper::HeaderMap;
use hyper::header::ACCEPT;
use nokv_core::engine::statistic::{Export, Label, Statistic};
use nokv_db::stats::{
    BackupStatistics, ProcessStatistics, RedisCommands, RedisStatistics, Statistics, StatsSnapshot,
};
use serde_json::{Map, Value as Json, json};

use super::source::{BACKUP_KEY, PROCESS_KEY, REDIS_KEY, STATS_KEY};
use super::statistics::help_line;

/// A file of the page.
pub(super) struct File {
    pub(super) path: &'static str,
    pub(super) kind: &'static str,
    pub(super) text: &'static str,
}

/// The page itself, at `/` for browsers.
pub(super) const PAGE: File =
    File { path: "/", kind: "text/html; charset=utf-8", text: include_str!("page.html") };

/// The resources that the page loads.
pub(super) const PARTS: [File; 3] = [
    File { path: "/page.js", kind: "text/javascript; charset=utf-8", text: include_str!("page.js") },
    File { path: "/page.css", kind: "text/css; charset=utf-8", text: include_str!("page.css") },
    File { path: "/icon.svg", kind: "image/svg+xml", text: include_str!("icon.svg") },
];

/// The Content-Security-Policy of the page.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The declarations of the statistics in `/debug/vars`, as a tree of the same shape.
pub(super) fn declarations() -> Json {
    const REDIS: &[Statistic] =
        &[Statistic::FLAT.of(RedisCommands::STATISTICS), Statistic::FLAT.of(RedisStatistics::STATISTICS)];
    const VARS: &[Statistic] = &[
        Statistic::GROUP.named(PROCESS_KEY, "").of(ProcessStatistics::STATISTICS),
        Statistic::GROUP.named(REDIS_KEY, "").of(REDIS),
        Statistic::GROUP.named(BACKUP_KEY, "").of(BackupStatistics::STATISTICS),
        Statistic::GROUP.named(STATS_KEY, "").of(StatsSnapshot::STATISTICS),
    ];
    json!({"parts": parts(VARS)})
}

fn parts(statistics: &[Statistic]) -> Map<String, Json> {
    let mut by_name = Map::new();
    for statistic in statistics {
        if statistic.is_flat {
            by_name.extend(parts(statistic.parts));
            continue;
        }
        let metric = match statistic.export {
            Export::Gauge(name) | Export::Counter(name) => Some(name),
            _ => None,
        };
        let declaration = json!({
            "info": statistic.info,
            "metric": metric,
            "unit": format!("{:?}", statistic.unit),
            "help": help_line(statistic.help),
            "is_map": matches!(statistic.label, Label::Key(_)),
            "parts": parts(statistic.parts),
        });
        by_name.insert(statistic.name.to_owned(), declaration);
    }
    by_name
}

/// Returns whether the `Accept` header lists HTML explicitly. `*/*` does not count, so that curl gets plain
/// text.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let ranges = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    ranges.flat_map(|value| value.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        let is_html = parts.next().is_some_and(|kind| kind.eq_ignore_ascii_case("text/html"));
        let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
        is_html && weight.is_none_or(|weight| weight.parse::<f32>().is_ok_and(|weight| weight > 0.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn html_is_served_only_if_the_accept_header_names_it() {
        let is_wanted =
            |accept: &str| is_wanted(&HeaderMap::from_iter([(ACCEPT, accept.parse().expect("a header"))]));
        for accept in ["text/html", "application/json, Text/HTML;level=1;q=0.5", "text/html ; q=1.000"] {
            assert!(is_wanted(accept), "{accept}");
        }
        for accept in ["", "*/*", "text/*", "text/plain", "text/html;q=0", "text/html; q=0.000", "text/htmlx"]
        {
            assert!(!is_wanted(accept), "{accept}");
        }
        assert!(!super::is_wanted(&HeaderMap::new()));
    }

    #[test]
    fn the_page_can_format_every_declared_unit() {
        let root = declarations();
        let hits = &root["parts"][REDIS_KEY]["parts"]["keyspace"]["parts"]["hits"];
        assert_eq!(hits["help"], "Reads that found their key.");

        let mut groups = vec![&root];
        while let Some(group) = groups.pop() {
            for statistic in group["parts"].as_object().expect("parts").values() {
                let unit = statistic["unit"].as_str().expect("a unit");
                assert!(PARTS[0].text.contains(&format!("\n  {unit}: ")), "{unit}");
                groups.push(statistic);
            }
        }
    }

    /// The page and Prometheus each convert a value to their own unit.
    #[test]
    fn no_help_of_a_number_names_a_unit_or_a_rust_item() {
        let phrases =
            ["in nanosec", "in microsec", "in millisec", "in seconds", "from 0 to 1", "Unix", "::", "["];
        let root = declarations();
        let mut groups = vec![&root];
        while let Some(group) = groups.pop() {
            for statistic in group["parts"].as_object().expect("parts").values() {
                let help = statistic["help"].as_str().expect("a help");
                let is_number = statistic["parts"].as_object().expect("parts").is_empty();
                assert!(!is_number || phrases.iter().all(|phrase| !help.contains(phrase)), "{help}");
                groups.push(statistic);
            }
        }
    }

    #[test]
    fn the_page_names_no_other_address() {
        let names = [PAGE].iter().chain(&PARTS).flat_map(|file| file.text.split("://").skip(1)).count();
        // The name of SVG, which nobody loads: in the script and in the icon.
        assert_eq!(names, 2);
    }
}
