//! Finds the keys that the reader of `Config.json` ignores, such as misspelt ones.

use duramen_servicebus::{EntityKind, correlated_fields};
use serde_json::Value;

/// A known key is suggested if at most this many edits lead to it.
const EDITS_MAX: usize = 3;

/// The keys of a SQL filter or action.
const SQL: [&str; 4] =
    ["SqlExpression", "Parameters", "CompatibilityLevel", "RequiresPreprocessing"];

/// A sentence for each ignored key.
#[derive(Debug, Default)]
pub(super) struct IgnoredKeys(pub(super) Vec<String>);

impl IgnoredKeys {
    pub(super) fn check_namespace(&mut self, namespace: &Value) {
        self.check("the namespace", namespace, &["Name", "Queues", "Topics"]);
    }

    pub(super) fn check_entity(&mut self, path: &str, entity: &Value, kind: EntityKind) {
        let keys: &[&str] = match kind {
            EntityKind::Queue => &["Name", "Properties"],
            EntityKind::Topic => &["Name", "Properties", "Subscriptions"],
            EntityKind::Subscription => &["Name", "Properties", "Rules"],
        };
        self.check(path, entity, keys);
        self.check(path, &entity["Properties"], &kind.property_names());
    }

    pub(super) fn check_rule(&mut self, path: &str, rule: &Value) {
        let properties = &rule["Properties"];
        let filter = format!("{}Filter", properties["FilterType"].as_str().unwrap_or_default());
        let mut correlated = correlated_fields().to_vec();
        correlated.extend(["Properties", "RequiresPreprocessing"]);
        self.check(path, rule, &["Name", "Properties"]);
        self.check(path, properties, &["FilterType", &filter, "Action"]);
        self.check(path, &properties["CorrelationFilter"], &correlated);
        self.check(path, &properties["SqlFilter"], &SQL);
        self.check(path, &properties["Action"], &SQL);
    }

    fn check(&mut self, place: &str, object: &Value, known: &[&str]) {
        let Some(object) = object.as_object() else { return };
        for (key, value) in object {
            if !value.is_null() && !known.contains(&key.as_str()) {
                self.0.push(format!("the key {key:?} of {place} is ignored; {}", hint(key, known)));
            }
        }
    }
}

fn hint(key: &str, known: &[&str]) -> String {
    let edits = |name: &str| strsim::damerau_levenshtein(name, key);
    match known.iter().min_by_key(|name| edits(name)) {
        Some(near) if edits(near) <= EDITS_MAX => format!("did you mean {near}?"),
        _ => format!("expected one of {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Entities;
    use super::*;

    #[test]
    fn ignored_key_is_found_at_each_depth() {
        let filter = json!({ "Subject": "paid", "Label": "paid", "Properties": { "any": 1 } });
        let properties = json!({
            "FilterType": "Correlation",
            "CorrelationFilter": filter,
            "SqlFilter": { "SqlExpression": "n = 1" },
            "Action": { "Sql": "" },
        });
        let rules = json!([{ "Name": "r", "Properties": properties }]);
        let subscriptions = json!([{ "Name": "s", "Rules": rules, "Rule": [] }]);
        let namespace = json!({
            "Queue": [],
            "Queues": [{ "Name": "q", "Properties": { "RequiresSesion": true, "ForwardTo": "" } }],
            "Topics": [{ "Name": "t", "Properties": { "LockDuration": "PT1M" }, "Subscriptions": subscriptions }],
        });
        let mut ignored = IgnoredKeys::default();
        Entities::of(&namespace, &mut ignored).unwrap();
        let found: Vec<_> =
            ignored.0.iter().filter_map(|it| it.split(" is ignored").next()).collect();
        assert_eq!(
            found,
            [
                r#"the key "Queue" of the namespace"#,
                r#"the key "RequiresSesion" of q"#,
                r#"the key "LockDuration" of t"#,
                r#"the key "Rule" of t/Subscriptions/s"#,
                r#"the key "SqlFilter" of t/Subscriptions/s/Rules/r"#,
                r#"the key "Subject" of t/Subscriptions/s/Rules/r"#,
                r#"the key "Sql" of t/Subscriptions/s/Rules/r"#,
            ]
        );
    }

    #[test]
    fn hint_names_a_near_key_or_else_all() {
        let known = ["Queues", "Topics"];
        assert_eq!(hint("topic", &known), "did you mean Topics?");
        assert_eq!(hint("Exchanges", &known), "expected one of Queues, Topics");
    }
}
