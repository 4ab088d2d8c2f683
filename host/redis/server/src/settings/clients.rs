//! The memory limits of clients. Each of these settings has several fields.

use super::declare::Access;
use super::syntax::{Form, INT, MEMORY, memory, number, parse_memory, within};
use super::{Setting, live};
use crate::config::{CLIENTS_LIMIT, Config, OutputLimit, OutputLimits};

pub(super) const SETTINGS: &[Setting] =
    &[live("client-output-buffer-limit", &OutputClasses), live(CLIENTS_LIMIT, &ClientsLimit)];

/// Groups of a class, a hard limit, a soft limit and seconds. Classes that are not named keep their limits.
struct OutputClasses;

impl Access for OutputClasses {
    fn get(&self, config: &Config) -> String {
        let one = |name: &str, limit: &OutputLimit| {
            format!("{name} {} {} {}", limit.hard, limit.soft, limit.soft_seconds)
        };
        let OutputLimits { normal, pubsub, replica } = &config.output;
        format!("{} {} {}", one("normal", normal), one("slave", replica), one("pubsub", pubsub))
    }

    fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        if words.is_empty() || !words.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
        }

        let mut output = config.output;
        for class in words.as_chunks::<4>().0 {
            let size = |text: &str| memory(text, 0, MEMORY).map(|n| n as usize);
            let wrong =
                |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
            let limit = OutputLimit {
                hard: size(class[1]).map_err(wrong)?,
                soft: size(class[2]).map_err(wrong)?,
                soft_seconds: number(class[3], 0, INT).map_err(wrong)? as u64,
            };

            match class[0].to_ascii_lowercase().as_str() {
                "normal" => output.normal = limit,
                "pubsub" => output.pubsub = limit,
                "slave" | "replica" => output.replica = limit,
                _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
            }
        }

        config.output = output;
        Ok(())
    }

    fn form(&self) -> Form {
        Form::List
    }
}

/// A size, or a percentage of `maxmemory`.
struct ClientsLimit;

impl Access for ClientsLimit {
    fn get(&self, config: &Config) -> String {
        match config.clients_percent {
            Some(percent) => format!("{percent}%"),
            None => config.clients_bytes_max.to_string(),
        }
    }

    fn set(&self, config: &mut Config, text: &str) -> Result<(), String> {
        const MALFORMED: &str = "argument must be a memory or percent value";
        if let Some(percent) = text.strip_suffix('%') {
            let percent: u64 = percent.parse().map_err(|_| MALFORMED)?;
            if percent > 100 {
                return Err("percentage argument must be less or equal to 100".to_owned());
            }
            config.clients_percent = Some(percent as u8);
        } else {
            config.clients_bytes_max = within(parse_memory(text).ok_or(MALFORMED)?, 0, MEMORY)? as usize;
            config.clients_percent = None;
        }
        Ok(())
    }
}
