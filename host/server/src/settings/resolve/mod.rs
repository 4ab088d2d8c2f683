//! Decides which assignments apply. A later [`Source`] overrides an earlier one, with these additions:
//!
//! 1. `work_dir` and the Redis setting `dir` both name the database. `work_dir` wins only from a later file
//!    of `--config`, so that an options file that many servers share cannot move one of them.
//! 2. `--sync` overrides the option `sync_writes`.
//! 3. A later TOML file also replaces the keys of an earlier one that would undo its own: see `redis`.

use nokv_db::{OptionField, Options};

use super::{Assignment, Layer, NodeFlag, Overridden, Settings, Source, Sources, Value};
use crate::{Error, Result};

#[cfg(feature = "redis")]
mod redis;

/// An assignment, and the source that it is from.
#[derive(Clone, Copy)]
struct Entry<'s> {
    layer: &'s Layer,
    assignment: &'s Assignment,
}

impl Entry<'_> {
    fn overridden_by(self, winner: Self) -> Overridden {
        Overridden {
            name: self.assignment.name.clone(),
            loser: self.assignment.place.clone(),
            winner: winner.assignment.place.clone(),
            is_of_named_file: matches!(self.layer.source, Source::OptionsOfConf | Source::OptionsOfArgument),
        }
    }

    /// Whether `earlier` does not apply at all. Most assignments need no such rule: they are applied in
    /// order.
    fn replaces(self, earlier: Self) -> bool {
        match (&self.assignment.value, &earlier.assignment.value) {
            (Value::NodeFlag(_), Value::NodeFlag(_)) => self.assignment.name == earlier.assignment.name,
            #[cfg(feature = "redis")]
            _ => redis::replaces(self, earlier),
            #[cfg(not(feature = "redis"))]
            _ => false,
        }
    }
}

/// Returns the settings that apply, and the values that have lost where a user could be surprised.
pub fn resolve(sources: &Sources) -> Result<Settings> {
    let mut settings = Settings::default();
    let mut layers = Vec::from_iter(&sources.layers);
    layers.sort_by_key(|layer| layer.source);
    let entries = surviving_entries(&layers, &mut settings.overridden);

    for entry in &entries {
        match &entry.assignment.value {
            Value::NodeFlag(values) => {
                let flag = NodeFlag { values: values.clone(), place: entry.assignment.place.clone() };
                settings.node_flags.insert(entry.assignment.name.clone(), flag);
            }
            Value::WorkDir(dir) => settings.work_dir = Some(dir.clone()),
            _ => {}
        }
    }
    if sources.has_options_file {
        resolve_options(&layers, &mut settings)?;
    }
    #[cfg(feature = "redis")]
    redis::resolve(sources, &layers, &entries, &mut settings)?;
    Ok(settings)
}

/// All assignments in the order of precedence, without those that a later source replaces.
fn surviving_entries<'s>(layers: &[&'s Layer], overridden: &mut Vec<Overridden>) -> Vec<Entry<'s>> {
    let mut entries: Vec<Entry<'s>> = Vec::new();
    for layer in layers {
        let later = Vec::from_iter(layer.assignments.iter().map(|assignment| Entry { layer, assignment }));
        // The lines of a `redis.conf` replace nothing, as in Redis.
        if layer.conf.is_none() {
            entries.retain(|earlier| {
                let Some(winner) = later.iter().find(|later| later.replaces(*earlier)) else { return true };
                if winner.assignment.name != earlier.assignment.name {
                    overridden.push(earlier.overridden_by(*winner));
                }
                false
            });
        }
        entries.extend(later);
    }
    entries
}

/// Takes each option from the last file that sets it.
fn resolve_options(layers: &[&Layer], settings: &mut Settings) -> Result<()> {
    let mut options = Options::default();
    for layer in layers {
        let mut changed_by = None;
        for assignment in &layer.assignments {
            if let Value::Option(file) = &assignment.value
                && let Some(field) = OptionField::find(&assignment.name)
            {
                field.copy(&file.options, &mut options);
                settings.explicit.insert(assignment.name.clone());
                changed_by = Some(file);
            }
        }

        // Each file is valid by itself, but a constraint can span two options.
        if let Some(file) = changed_by
            && let Err(error) = options.validate()
        {
            let next = "this file conflicts with an earlier one: set related options in one file";
            // Any of its lines may be the one that conflicts.
            return Err(Error::new(error.to_string(), &file.name, next));
        }
    }
    settings.options = Some(options);
    Ok(())
}
