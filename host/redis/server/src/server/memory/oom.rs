//! `oom-score-adj`: the process's priority for the Linux OOM killer.

use std::fs;

use parking_lot::Mutex;

use crate::config::Config;
use crate::settings;

const FILE: &str = "/proc/self/oom_score_adj";

/// The original score, saved while it is overridden.
static BEFORE: Mutex<Option<i64>> = Mutex::new(None);

/// Returns the configured score, or `None` if disabled. The three values are for a master, a replica and a
/// background child process; this server has no such child.
fn wanted(config: &Config, before: i64) -> Option<i64> {
    let value = |name| settings::find(name).map_or_else(String::new, |setting| setting.get(config));
    let place = usize::from(config.replicated.master.is_some());
    let score = value("oom-score-adj-values").split(' ').nth(place)?.parse::<i64>().ok()?;
    match value("oom-score-adj").as_str() {
        "no" => None,
        "absolute" => Some(score),
        _ => Some(before + score),
    }
    .map(|score| score.clamp(-1000, 1000))
}

/// Applies the configured score. When disabled, restores the original score once and then leaves it alone.
///
/// # Errors
/// The score cannot be written.
pub fn apply(config: &Config) -> Result<(), String> {
    let mut kept = BEFORE.lock();
    if cfg!(not(unix)) || (kept.is_none() && wanted(config, 0).is_none()) {
        return Ok(());
    }
    let now = fs::read_to_string(FILE).ok().and_then(|text| text.trim().parse::<i64>().ok());
    let Some(now) = now else { return Ok(()) };
    let before = kept.unwrap_or(now);
    let wanted = wanted(config, before);
    let score = wanted.unwrap_or(before);
    if score != now {
        fs::write(FILE, score.to_string())
            .map_err(|error| format!("Failed to apply new oom_score_adj configuration: {error}"))?;
    }
    *kept = wanted.map(|_| before);
    Ok(())
}

/// Calls [`apply`] after a role change and logs any failure.
pub(crate) fn follow_role(config: &Config) {
    if let Err(error) = apply(config) {
        tracing::warn!(error, "oom-score-adj has no effect");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oom_score_follows_the_settings() {
        let mut config = Config::default();
        assert_eq!(wanted(&config, 7), None);
        for (mode, scores) in [
            ("yes", Some((17, 27))),
            ("relative", Some((17, 27))),
            ("absolute", Some((10, 20))),
            ("no", None),
        ] {
            crate::conf_file::read(
                format!("oom-score-adj {mode}\noom-score-adj-values 10 20 30"),
                &mut config,
            )
            .expect("settings");
            config.replicated.master = None;
            assert_eq!(wanted(&config, 7), scores.map(|(master, _)| master), "{mode}");
            config.replicated.master = Some(("h".to_owned(), 1));
            assert_eq!(wanted(&config, 7), scores.map(|(_, replica)| replica), "{mode}");
        }
    }
}
