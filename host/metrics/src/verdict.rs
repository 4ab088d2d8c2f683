//! Derives the health checks, their JSON and their metric from one list of conditions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nokv_db::internal::conditions::{Condition, Severity};
use serde_json::{Value as Json, json};

use super::prometheus::{head, sample};

/// The conditions that hold, the most severe first.
pub(crate) struct Verdict(Vec<Condition>);

/// The field `conditions` of `/health` and of `nokv cluster status`.
pub fn conditions_json(conditions: &[Condition]) -> Json {
    let one = |Condition { name, severity, cause, action, .. }: &Condition| json!({"name": name, "severity": severity.name(), "cause": cause, "action": action});
    conditions.iter().map(one).collect()
}

impl Verdict {
    pub fn new(mut conditions: Vec<Condition>) -> Self {
        conditions.sort_by_key(|condition| Reverse(condition.severity));
        Self(conditions)
    }

    /// The cause of the worst condition that `fails` a check.
    pub fn cause(&self, fails: impl Fn(Severity) -> bool) -> Option<String> {
        self.0.iter().find(|condition| fails(condition.severity)).map(|condition| condition.cause.clone())
    }

    pub fn is_healthy(&self) -> bool {
        self.cause(Severity::fails_health).is_none()
    }

    /// Completes the body of `/health`.
    pub fn describe(&self, mut health: Json) -> Json {
        if health["cause"].is_null() && health["closed"] != true {
            health["cause"] = self.cause(Severity::fails_health).into();
        }
        // A certificate stays among the warnings once it has expired.
        let warnings =
            self.0.iter().filter(|one| one.severity == Severity::Warning || one.name == "certificate");
        health["warnings"] = warnings.map(|one| one.cause.clone()).collect();
        health["conditions"] = conditions_json(&self.0);
        health
    }

    pub fn render(&self, text: &mut String) {
        const NAME: &str = "nokv_conditions";
        let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
        for one in self.0.iter() {
            *counts.entry((&one.name, one.severity.name())).or_default() += 1;
        }
        if !counts.is_empty() {
            head(text, NAME, "gauge", "Conditions that hold; /health has their causes.");
        }
        for ((name, severity), count) in counts {
            let labels = [("condition", name.to_owned()), ("severity", severity.to_owned())];
            sample(text, NAME, "", &labels, &count.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_check_reports_the_worst_condition_that_fails_it() {
        let of = |severity: Severity| Condition::new("test", severity, severity.name(), "act");
        let verdict =
            Verdict::new([Severity::Warning, Severity::Unhealthy, Severity::Unready].map(of).into());
        assert_eq!(verdict.cause(Severity::fails_readiness).as_deref(), Some("unready"));
        let health = verdict.describe(json!({}));
        assert_eq!((&health["cause"], &health["warnings"]), (&json!("unhealthy"), &json!(["warning"])));
        assert_eq!(health["conditions"][0]["action"], "act");
        let mut text = String::new();
        verdict.render(&mut text);
        assert!(text.contains("nokv_conditions{condition=\"test\",severity=\"warning\"} 1\n"), "{text}");
        assert!(Verdict::new(vec![of(Severity::Degraded), of(Severity::Unready)]).is_healthy());
    }
}
