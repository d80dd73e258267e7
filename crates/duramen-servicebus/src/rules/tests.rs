//! Tests of filters, actions and their labels.

use duramen_metadata::Settings;
use serde_amqp::Value;

use super::evaluate::Fixed;
use super::format::{Constants, Filter, Rule, Sql, rules};
use super::scalar::{duration_text, parse_duration};
use super::store::checked_label;
use super::{Evaluation, Rules, default_label, requests};
use crate::format::{encode, map};
use crate::limits::{RULE_ACTIONS_MAX, RULE_NAME_CHARS_MAX, SQL_CHARS_MAX, SQL_DEPTH_MAX};
use crate::message::Message;

fn rule(filter: &str, action: Option<&str>) -> Rule {
    let parameters = [("@n".to_owned(), ("int".to_owned(), "7".to_owned()))].into();
    Rule {
        filter: Filter::Sql(Sql(filter.to_owned(), parameters)),
        action: action.map(|it| Sql(it.to_owned(), Constants::new())),
    }
}

struct Matches {
    is_unchanged: bool,
    changed: Vec<Message>,
}

fn apply(rule: &Rule) -> Matches {
    let mut message = Message::default();
    message.properties.subject = Some("it's".to_owned());
    for (name, value) in [
        ("n", Value::Int(7)),
        ("Color", "red".into()),
        ("a]b", "5%".into()),
        ("nil", Value::Null),
        ("long", Value::String("a".repeat(20_000))),
        ("wide", Value::String("€".repeat(5_000))),
    ] {
        message.application.insert(name.to_owned(), value);
    }
    let label = checked_label(&Settings::new(), "r", rule).unwrap();
    let rules = Rules::parse(crate::rules::format::texts(&[label].into()));
    let matching =
        rules.actions.iter().filter(|it| it.matches(&message, &mut Evaluation::new(&Fixed)));
    Matches {
        is_unchanged: rules
            .filters
            .iter()
            .any(|it| it.matches(&message, &mut Evaluation::new(&Fixed))),
        changed: matching.map(|it| it.copy(&message, &mut Evaluation::new(&Fixed))).collect(),
    }
}

fn truth(filter: &str) -> Option<bool> {
    let [plain, negated] = [filter.to_owned(), format!("NOT ({filter})")]
        .map(|it| apply(&rule(&it, None)).is_unchanged);
    (plain || negated).then_some(plain)
}

#[test]
fn filters_are_true_false_or_unknown() {
    for (filter, expected) in [
        ("user.COLOR = 'red' and SYS.label = 'it''s'", Some(true)),
        ("color = 'RED'", Some(false)),
        ("n = @N AND n = 0.7E1 AND n / 2 = 3 AND n / 2.0 = 3.5", Some(true)),
        ("1 + 2 * -n % 4 - 1 = -2", Some(true)),
        ("1=1 OR 1=0 AND 1=0", Some(true)),
        ("x = 1", None),
        ("x = 1 OR n >= 7", Some(true)),
        ("x = 1 OR n <> 7", None),
        ("x = 1 AND n < 7", Some(false)),
        ("color > 1", None),
        ("n / 0 = 1", None),
        ("n IN (x, 7)", Some(true)),
        ("n NOT IN (x, 8)", None),
        ("x IS NULL AND nil IS NULL AND n IS NOT NULL AND EXISTS(nil)", Some(true)),
        ("EXISTS(x) OR EXISTS(sys.To)", Some(false)),
        ("color LIKE '%_d%' AND long LIKE '%aa' AND color NOT LIKE 're'", Some(true)),
        ("[a]]b] LIKE '_!%' ESCAPE '!' AND \"a]b\" = '5%'", Some(true)),
        ("color LIKE 'r!%' ESCAPE '!'", Some(false)),
        ("'äö€ü' LIKE '_ö_ü' AND 'äö€ü' LIKE '%ö__' AND '€%' LIKE '€€€%' ESCAPE '€'", Some(true)),
        ("'€' LIKE '%__' OR 'ä' LIKE 'ö' OR '€a' LIKE '%__a'", Some(false)),
        ("p('col' + 'or') = 'red' AND property('sys.Label') LIKE 'it%'", Some(true)),
        ("sys.EnqueuedTimeUtc < '2020-01-01'", Some(true)),
    ] {
        assert_eq!(truth(filter), expected, "{filter}");
    }
}

#[test]
fn actions_change_a_copy() {
    for (action, name, expected) in [
        ("SET N = n + 1; SET n = n * 2;", "n", Some(Value::Int(16))),
        ("SET sys.To = color SET x = sys.To + '!'", "x", Some("red!".into())),
        ("SET x = newid()", "x", Some(Value::Uuid([1; 16].into()))),
        ("SET sys.TimeToLive = '0:2:0'", "RuleError", None),
        ("REMOVE color", "Color", None),
        ("REMOVE x", "RuleName", Some("r".into())),
        ("SET n = 1; SET x = n / 0", "n", Some(Value::Int(7))),
        ("SET x = color * 2", "RuleError", Some("a value has the wrong type".into())),
    ] {
        let matches = apply(&rule("1=1", Some(action)));
        assert!(!matches.is_unchanged);
        assert_eq!(matches.changed[0].application.get(name), expected.as_ref(), "{action}");
    }
}

#[test]
fn rule_is_limited_in_work_and_in_its_result() {
    assert_eq!(truth(&format!("long LIKE '%{}b'", "a".repeat(100))), None);
    assert_eq!(truth(&format!("wide LIKE '%{}b'", "€".repeat(100))), Some(false));
    for (times, error) in
        [(2, "the changed properties are too large"), (40, "the rule needs too much work")]
    {
        let matches = apply(&rule("1=1", Some(&"SET long = long + long;".repeat(times))));
        assert_eq!(matches.changed[0].application.get("RuleError"), Some(&Value::from(error)));
    }
}

#[test]
fn malformed_filters_are_rejected() {
    for filter in ["", "a =", "a = 'b", "a b", "1 + 1", "sys.x = 1", "a = @x", "a IN ()", "a NOT"] {
        assert!(checked_label(&Settings::new(), "r", &rule(filter, None)).is_err(), "{filter}");
    }
}

#[test]
fn rules_are_limited_in_length_depth_and_number() {
    for excess in [0, 1] {
        let depth = SQL_DEPTH_MAX + excess;
        for (others, name, filter) in [
            (0, 1, "a".repeat(SQL_CHARS_MAX + excess)),
            (0, 1, format!("{}a{}", "(".repeat(depth), ")".repeat(depth))),
            (0, RULE_NAME_CHARS_MAX + excess, "a".to_owned()),
            (RULE_ACTIONS_MAX - 1 + excess, 1, "a".to_owned()),
        ] {
            let rule = rule(&filter, Some("REMOVE a"));
            let settings: Settings = (0..others).map(|it| rule.label(&it.to_string())).collect();
            assert_eq!(checked_label(&settings, &"r".repeat(name), &rule).is_ok(), excess == 0);
        }
    }
}

#[test]
fn rules_keep_their_bytes() {
    assert_eq!(
        default_label(),
        ("label.servicebus.rule.$Default".to_owned(), r#"{"if":"true"}"#.to_owned())
    );
    let filter = map([
        ("label", "it's".into()),
        ("to", Value::Null),
        ("properties", map([("n", Value::Long(7))])),
    ]);
    let correlation = requests::read(&map([("correlation-filter", filter)])).unwrap();
    assert!(apply(&correlation).is_unchanged);
    for (rule, text) in [
        (correlation, r#"{"if":{"equal":[{"Label":"it's"},{"n":["int","7"]}]}}"#),
        (
            rule("n=@n", Some("REMOVE n")),
            r#"{"if":{"sql":["n=@n",{"@n":["int","7"]}]},"do":["REMOVE n",{}]}"#,
        ),
    ] {
        let settings = Settings::from([rule.label("r")]);
        assert_eq!(rule.label("r").1, text);
        assert_eq!(rules(&settings).next(), Some(("r", rule.clone())));
        assert!(encode(&requests::write("r", rule)).starts_with(b"\0\x80\0\0\x01\x37\0\0\0\x04"));
    }
}

#[test]
fn durations_are_normalized() {
    for (given, expected) in [
        ("PT90S", Some("PT1M30S")),
        ("P2W", Some("P14D")),
        ("PT256204778H48M5.4775807S", Some("P10675199DT2H48M5.477S")),
        ("PT-1S", None),
        ("P999999999999Y", None),
    ] {
        assert_eq!(parse_duration(given).map(duration_text).as_deref(), expected);
    }
}

#[test]
fn rules_of_a_queue_are_limited_in_their_parts_together() {
    let (_, text) = rule("NOT (n = 7)", None).label("r");
    let fitting = crate::limits::RULE_PARTS_MAX / 6;
    assert_eq!(super::check_size(std::iter::repeat_n(text.as_str(), fitting)), Ok(()));
    assert!(super::check_size(std::iter::repeat_n(text.as_str(), fitting + 1)).is_err());
}
