//! Writes the text of `INFO`.

use std::fmt::{Arguments, Display, Write as _};

use nokv_core::engine::statistic::{Statistic, Unit};
use nokv_db::stats::{Scalar, Statistics};

#[derive(Default)]
pub(super) struct Info(pub String);

impl Info {
    pub fn line(&mut self, text: Arguments<'_>) {
        // Writing to a `String` cannot fail.
        let _ = self.0.write_fmt(text);
        self.0.push_str("\r\n");
    }

    /// Writes a field that measures nothing: a text, a setting or a constant.
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.0.push_str(name);
        self.line(format_args!(":{value}"));
    }

    /// Writes each statistic that has a value and a name in `INFO`, as Redis formats its unit.
    pub fn statistics(&mut self, statistics: &impl Statistics) {
        statistics.visit(&Statistic::GROUP, None, &mut |statistic, key, value| {
            self.statistic(statistic, key, value)
        });
    }

    /// Writes like [`Self::statistics`], with `key` appended to each name.
    pub(crate) fn statistics_of(&mut self, key: impl Display, statistics: &impl Statistics) {
        statistics.visit(&Statistic::GROUP, Some(&key), &mut |statistic, key, value| {
            self.statistic(statistic, key, value)
        });
    }

    /// Writes sizes like [`Self::statistics`], each followed by its field `_human`.
    pub fn sizes(&mut self, statistics: &impl Statistics) {
        statistics.visit(&Statistic::GROUP, None, &mut |statistic, key, value| {
            self.statistic(statistic, key, value);
            if let (Some(name), Scalar::Unsigned(bytes)) = (statistic.info, value) {
                self.line(format_args!("{name}_human:{}", human(bytes)));
            }
        });
    }

    fn statistic(&mut self, statistic: &Statistic, key: Option<&dyn Display>, value: Scalar<'_>) {
        let Some(name) = statistic.info else { return };
        self.0.push_str(name);
        if let Some(key) = key {
            let _ = write!(self.0, "{key}");
        }
        self.0.push(':');
        match (value, statistic.unit) {
            (Scalar::Unsigned(number), _) => self.line(format_args!("{number}")),
            (Scalar::Signed(number), _) => self.line(format_args!("{number}")),
            (Scalar::Decimal(seconds), Unit::Seconds) => self.line(format_args!("{seconds:.6}")),
            (Scalar::Decimal(share), Unit::Share) => self.line(format_args!("{:.2}%", share * 100.0)),
            (Scalar::Decimal(rate), Unit::BytesPerSecond) => self.line(format_args!("{:.2}", rate / 1024.0)),
            (Scalar::Decimal(number), _) => self.line(format_args!("{number:.2}")),
            (Scalar::Text(text), _) => self.line(format_args!("{}", text.replace(['\r', '\n'], " "))),
        }
    }
}

/// Redis shows an unknown number as -1.
pub(super) fn or_unknown(number: Option<u64>) -> i64 {
    number.map_or(-1, |number| i64::try_from(number).unwrap_or(i64::MAX))
}

/// Formats a byte count such as `967.13K`.
fn human(bytes: u64) -> String {
    let units = ["B", "K", "M", "G", "T"];
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{size:.2}{}", units[unit]) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nokv_core::engine::statistic::Unit::{Bytes, BytesPerSecond, Count, Seconds, Share};

    use super::*;

    nokv_db::statistics! {
        #[derive(Default)]
        struct Example {
            /// Has no name in `INFO`.
            hidden: u64 = Count.plain(),
            /// Has no value.
            absent: Option<u64> = Bytes.info("absent"),
            /// A flag.
            flag: bool = Count.info("flag"),
            /// A map.
            map: BTreeMap<&'static str, i64> = Count.info("map_").by("key"),
            /// A time.
            time: f64 = Seconds.info("time"),
            /// A share.
            share: f64 = Share.info("share"),
            /// A rate.
            rate: f64 = BytesPerSecond.info("kbps"),
            /// A text.
            text: &'static str = Statistic::GROUP.info("text"),
        }
    }

    #[test]
    fn the_unit_of_a_statistic_decides_its_format() {
        let mut out = Info::default();
        out.statistics(&Example {
            map: [("a", -1), ("b", 2)].into(),
            time: 1.5,
            share: 0.125,
            rate: 1536.0,
            text: "a\r\nb",
            ..Example::default()
        });
        let wanted = "flag:0|map_a:-1|map_b:2|time:1.500000|share:12.50%|kbps:1.50|text:a  b|";
        assert_eq!(out.0.replace("\r\n", "|"), wanted);
    }
}
