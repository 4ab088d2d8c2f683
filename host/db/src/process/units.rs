//! Formats counts, sizes and times, so that conditions and the command line show them alike.

/// Seconds in a year of 365 days.
pub const YEAR: u64 = 31_536_000;

/// Formats a count with its noun, such as `1 key` or `2 keys`.
pub fn plural(n: u64, name: &str) -> String {
    format!("{n} {name}{}", if n == 1 { "" } else { "s" })
}

/// Formats a non-negative number with three significant digits.
pub fn digits(number: f64) -> String {
    match number {
        0.0 => "0".to_owned(),
        n if n < 0.001 => "0.00".to_owned(),
        n if n < 9.995 => format!("{n:.2}"),
        n if n < 99.95 => format!("{n:.1}"),
        n if n < 1e6 => format!("{n:.0}"),
        n => count(n as u64),
    }
}

/// A count: whole with separators below a million, scaled by thousands above.
pub fn count(n: u64) -> String {
    match n {
        0..1_000 => n.to_string(),
        1_000..1_000_000 => format!("{},{:03}", n / 1_000, n % 1_000),
        _ => scaled(n as f64, 1_000.0, &["", "K", "M", "G", "T", "P", "E"]),
    }
}

/// A size in binary units, such as `1.50 KiB`.
pub fn bytes(n: f64) -> String {
    if n < 1024.0 {
        return format!("{n:.0} B");
    }
    scaled(n, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"])
}

/// Formats `n` in the first of `units` that brings it below 1000, or else in the last.
fn scaled(mut n: f64, step: f64, units: &[&str]) -> String {
    let mut at = 0;
    while n >= 999.5 && at + 1 < units.len() {
        n /= step;
        at += 1;
    }
    format!("{} {}", digits(n), units.get(at).unwrap_or(&"?"))
}

/// Formats a size in the largest fitting binary unit, followed by the exact count: `1.5 KiB (1536)`.
pub fn exact_bytes(n: u64) -> String {
    let size = bytesize::ByteSize(n);
    if n < bytesize::KIB { size.to_string() } else { format!("{size} ({n})") }
}

/// A time in whole seconds, minutes, hours, days or years.
pub fn whole_seconds(s: u64) -> String {
    match s {
        0..100 => format!("{s} s"),
        100..6_000 => format!("{} min", s / 60),
        6_000..172_800 => format!("{} h", s / 3_600),
        172_800..63_072_000 => format!("{} d", s / 86_400),
        s if s / YEAR < 1_000 => format!("{} y", s / YEAR),
        _ => "> 1000 y".to_owned(),
    }
}
