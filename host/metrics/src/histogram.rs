//! Latency histograms in the Prometheus text format. Unlike summaries, they can be added up over processes
//! and periods.

use std::ops::RangeInclusive;

use nokv_db::internal::LatencyHistogram;

use super::prometheus::{head, sample};

/// The bucket bounds are these powers of two in nanoseconds, from 16 µs to 17 s. They coincide with bounds of
/// the recorded buckets, so the counts are exact.
const BOUNDS: RangeInclusive<u32> = 14..=34;

/// Appends the histogram `name`. Each of `series` is labelled `label` with its own name.
pub fn render(text: &mut String, name: &str, help: &str, label: &str, series: &[LatencyHistogram]) {
    if series.is_empty() {
        return;
    }
    head(text, name, "histogram", help);
    for one in series {
        let own = [(label, one.name.clone())];
        let up_to = |ns: u64| {
            let below = one.cumulative.iter().take_while(|(bound, _)| *bound <= ns).last();
            below.map_or(0, |(_, count)| *count).to_string()
        };
        let bounds = BOUNDS.map(|power| (((1_u64 << power) as f64 / 1e9).to_string(), 1 << power));
        for (bound, ns) in bounds.chain([("+Inf".to_owned(), u64::MAX)]) {
            sample(text, name, "_bucket", &[own[0].clone(), ("le", bound)], &up_to(ns));
        }
        sample(text, name, "_sum", &own, &(one.sum_ns as f64 / 1e9).to_string());
        sample(text, name, "_count", &own, &up_to(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_end_with_the_count() {
        let cumulative = vec![(100, 1), (16_383, 2), (20_479, 5), (1 << 40, 6)];
        let mut text = String::new();
        render(
            &mut text,
            "m",
            "Help.",
            "of",
            &[LatencyHistogram { name: "a".into(), cumulative, sum_ns: 1500 }],
        );
        let lines: Vec<&str> = text.lines().collect();
        let first = [
            "# TYPE m histogram",
            r#"m_bucket{of="a",le="0.000016384"} 2"#,
            r#"m_bucket{of="a",le="0.000032768"} 5"#,
        ];
        assert_eq!(lines[1..4], first);
        let last = [
            r#"m_bucket{of="a",le="17.179869184"} 5"#,
            r#"m_bucket{of="a",le="+Inf"} 6"#,
            r#"m_sum{of="a"} 0.0000015"#,
            r#"m_count{of="a"} 6"#,
        ];
        assert_eq!(lines[lines.len() - 4..], last);
    }
}
