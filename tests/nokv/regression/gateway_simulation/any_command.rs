//! Concurrent commands from the whole command table, on a few keys of two databases, with flushes, swaps,
//! renames and expiry. No reply may report damage, and the stored data must pass the checker.
//!
//! The commands come from the table of the cost tests, which has a case for each data command.

use std::sync::LazyLock;

use super::command_costs::check::{Case, cases, definitions};
use super::gateway::{Answer, Connection};
use super::workload::WorkloadState;

pub const DATABASES: [u64; 2] = [14, 15];
/// On both sides of the sizes at which values change their stored form.
const ELEMENTS: [u64; 4] = [2, 10, 40, 200];
const STRING_BYTES: [usize; 4] = [3, 300, 5_000, 40_000];
/// Commands that apply to any key, and that the cost tests lack or run too rarely. `!` is the other database.
const GENERIC: [&str; 12] = [
    "FLUSHDB",
    "FLUSHDB ASYNC",
    "SWAPDB 14 15",
    "RENAME k t",
    "RENAMENX k t",
    "COPY k t REPLACE",
    "COPY k t DB ! REPLACE",
    "MOVE k !",
    "DEL k t",
    "PEXPIRE k 40",
    "HPEXPIRE k 40 FIELDS 2 1~ @~",
    "DUMP k",
];

static CASES: LazyLock<Vec<Case>> = LazyLock::new(cases);

impl WorkloadState {
    fn one_of<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    /// Each kind of object has two keys, so that most commands find their type. Renames mix them up.
    fn key_of_object(&self, object: usize) -> String {
        self.name("any", 2 * object as u64 + self.below(2))
    }

    /// Runs one case, often after it has built the object.
    pub async fn use_any_command(&self, redis: &mut Connection) -> Answer<()> {
        let objects: Vec<_> = definitions().collect();
        let case = &CASES[self.below(CASES.len() as u64) as usize];
        let wanted = self.one_of(&case.objects.split(", ").collect::<Vec<_>>());
        let object = objects.iter().position(|(name, _)| *name == wanted).expect("a defined object");
        let mut steps = Vec::new();
        if self.below(2) == 0 {
            steps.extend(["DEL k"].into_iter().chain(objects[object].1.split("; ")));
        }
        steps.extend(case.preparation.split_terminator("; ").chain([&case.command[..]]));
        if self.below(2) == 0 {
            steps.push(self.one_of(&GENERIC));
        }
        let is_skipped =
            |step: &&str| ["flush", "SELECT", "CONFIG"].iter().any(|name| step.starts_with(name));
        let side = self.below(2) as usize;
        let words = Words {
            key: self.key_of_object(object),
            sibling: self.key_of_object(object),
            target: self.key_of_object(self.below(objects.len() as u64) as usize),
            other_db: DATABASES[1 - side],
            elements: self.one_of(&ELEMENTS),
            string_bytes: self.one_of(&STRING_BYTES),
            unique: 100_000 + self.context.tick(),
        };
        let mut commands: Vec<_> =
            steps.into_iter().filter(|s| !is_skipped(s)).map(|s| words.fill(s)).collect();
        // This stands for `FLUSHALL`, which would delete the keys of the other workloads too.
        if self.below(40) == 0 {
            commands.extend(DATABASES.iter().flat_map(|db| [format!("SELECT {db}"), "FLUSHDB".to_owned()]));
        }
        if commands.is_empty() {
            return Ok(());
        }
        redis.accept_errors();
        redis.ask(format!("SELECT {}", DATABASES[side])).await?;
        // A simulated gateway has no timer for the timeout of a blocking command.
        let blocks = ["BL", "BR", "BZ"].iter().any(|name| case.command.starts_with(name));
        match if blocks { 0 } else { self.below(3) } {
            0 => redis.multi(&commands).await.map(drop),
            1 => super::commands::all(redis.pipeline(&commands).await),
            _ => {
                for command in commands {
                    redis.ask(command).await?;
                }
                Ok(())
            }
        }
    }
}

/// The values for the placeholders of the table.
struct Words {
    key: String,
    sibling: String,
    target: String,
    other_db: u64,
    elements: u64,
    string_bytes: usize,
    unique: u64,
}

impl Words {
    fn fill(&self, step: &str) -> String {
        let other_db = self.other_db.to_string();
        let words = step.split(' ').map(|word| match word {
            "k" => &self.key,
            "small" => &self.sibling,
            "t" | "t^" | "other" => &self.target,
            "!" => &other_db,
            "2" if step.starts_with("MOVE") => &other_db,
            word => word,
        });
        let mut command = words.collect::<Vec<&str>>().join(" ");
        if let Some((start, each)) = command.split_once(" ...") {
            let all: Vec<_> = (1..=self.elements).map(|n| each.replace('#', &n.to_string())).collect();
            command = format!("{start}{}", all.concat());
        }
        command
            .replace('@', &(self.elements / 2).to_string())
            .replace('^', &self.unique.to_string())
            .replace('~', &"x".repeat(40))
            .replace('%', &"v".repeat(self.string_bytes))
    }
}
