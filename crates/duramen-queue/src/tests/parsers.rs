//! The parsers of filters and settings.

use proptest::proptest;

use super::*;
use crate::limits::{FILTER_DEPTH_MAX, SETTING_BYTES_MAX};

#[test]
fn filter_tests_the_key_and_the_headers() {
    let record = record("key=eu-7 type=order empty= größe=a&b");
    for (text, expected) in [
        (" ", true),
        ("key == eu-7", true),
        ("key=='eu'", false),
        ("key starts_with \"eu\"", true),
        ("key starts_with(us)", false),
        ("header.type in (refund, 'order')", true),
        ("header.type in [refund]", false),
        ("header.missing != x", true),
        ("header.missing == ''", false),
        ("exists header.empty && !header.missing exists", true),
        ("header.größe == 'a&b'", true),
        ("key exists || key == x && key == y", true),
        ("(key exists || key == x) && key == y", false),
        ("!key exists || key exists", true),
    ] {
        assert_eq!(Filter::parse(text).unwrap().matches(&record), expected, "{text}");
    }
}

#[test]
fn invalid_filter_names_the_position() {
    for (text, rule) in [
        ("value == 1", "key or header.NAME at \"value == 1\""),
        ("key = 1", "==, !=, in, starts_with or exists at \"= 1\""),
        ("key == 'a", "a word or quoted text at \"'a\""),
        ("(key == a", ") at the end"),
        ("key == a b", "&& or || at \"b\""),
        ("key == a &&", "key or header.NAME at the end"),
    ] {
        let error = Filter::parse(text).unwrap_err().to_string();
        assert_eq!(error, format!("invalid filter: expected {rule}"));
    }
}

#[test]
fn length_and_depth_of_filters_and_settings_are_limited() {
    for (excess, is_valid) in [(0, true), (1, false)] {
        let (depth, bytes) = (FILTER_DEPTH_MAX + excess, SETTING_BYTES_MAX + excess);
        let nested = format!("{}key exists{}", "(".repeat(depth), ")".repeat(depth));
        for filter in [nested, "!".repeat(depth) + "key exists", format!("{:x<bytes$}", "key!=")] {
            assert_eq!(policy(&format!("filter={filter}")).is_ok(), is_valid);
            let mut queue = Harness::new("", &[]);
            let selection = Selection { filter, ..all_dead() };
            let call = Call::StartJob(Job { selection, ..job(1, JobAction::Drop) }.into());
            assert_eq!(queue.call(call).is_ok(), is_valid);
            queue.change_leader();
            assert_eq!(queue.summary().job.is_some(), is_valid);
        }
        assert_eq!(policy(&format!("order={:x<bytes$}", "header:")).is_ok(), is_valid);
    }
}

#[test]
fn settings_accept_only_their_values() {
    for (key, valid, invalid) in [
        ("start", "earliest|2026-01-31 12:00:00", "|now|1969-01-01T00:00:00Z"),
        ("lease", "1s|12h|1000| 1min 30s ", "|999ms|12h 1ms|-1s|none"),
        ("max.deliveries", "1|1000", "0|1001|65537"),
        ("retry", "none|fixed 0|list 1s, 2s", "|fixed|list|exponential 0 1s|exponential 2s 1s"),
        ("dead.letters", "drop|failed", "| "),
        ("dead.retention", "1s|unlimited", "0|101years|none|off"),
        ("order", "key|header:a", "header:|value"),
        ("poison", "skip", "drop"),
        ("filter", "none|", "key"),
        ("ttl", "1s|99years", "999|18446744073709551615"),
        ("expired", "bury", "keep"),
        ("dedup.window", "off|1s|7d", "169h|unlimited"),
        ("max.in.flight", "1|100000", "0|100001"),
    ] {
        for text in valid.split('|') {
            policy(&format!("{key}={text}")).unwrap();
        }
        for text in invalid.split('|') {
            let error = policy(&format!("{key}={text}")).expect_err(key).to_string();
            assert!(error.starts_with(&format!("invalid {key}: expected")), "{error}");
        }
    }
    assert!(matches!(policy("leese=1s"), Err(QueueError::UnknownSetting { .. })));
}

#[test]
fn duration_that_overflows_is_rejected() {
    for text in ["18446744073709551615s 1000ms", "30500568904943w 25215s 500ms 500ms"] {
        assert!(policy(&format!("ttl={text}")).is_err());
    }
}

#[test]
fn order_cannot_be_changed() {
    let old = policy("order=key").unwrap();
    assert_eq!(old.check_change(&policy("order=key; poison=skip").unwrap()), Ok(()));
    assert!(old.check_change(&policy("").unwrap()).is_err());
}

proptest! {
    #[test]
    fn any_filter_is_rejected_or_can_be_negated(
        text in r#"(!?(key|header\.a)(!='é'| in\(a,b\)| exists)(&&|\|\|)|[()'"!é ]){0,4}key==\PC"#,
    ) {
        if let Ok(filter) = Filter::parse(&text) {
            let negated = Filter::parse(&format!("!({text})")).unwrap();
            let record = record("key=a");
            assert_ne!(filter.matches(&record), negated.matches(&record));
        }
    }

    #[test]
    fn no_setting_causes_a_panic(
        words in r"(list |exponential )?([0-9]{1,20}(\.[0-9]{1,20})?(ns|ms|s|y|\PC)[ ,]?){1,3}",
        time in r"[0-9]{4}-[01][0-9]-[0-3][0-9]T[0-2][0-9]:[0-6]0:[0-6]0[.Z+0-9:é]{0,14}",
    ) {
        for setting in SETTINGS {
            for text in [&words, &time] {
                if let Ok(policy) = policy(&format!("{}={text}", setting.name)) {
                    assert!(policy.retry_delay_ms(at(u64::MAX), u16::MAX) >= 0);
                }
            }
        }
    }
}
