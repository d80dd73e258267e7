//! Tests the spellings of times.

use super::*;

/// The current time is 2018-02-03T12:00:00Z.
#[track_caller]
fn check(expected: &str, texts: &[&str]) {
    for text in texts {
        let found = TimeSpec::parse(text)
            .map(|(it, _)| show(it.resolve(Timestamp::from_millis(1_517_659_200_000))));
        assert_eq!(found.as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn number_has_the_unit_that_its_size_implies() {
    check(
        "2018-01-31T01:49:59.650Z",
        &[
            "1517363399650",
            "1517363399650.0",
            "@1517363399.65",
            "1517363399650123",
            "1517363399650123456",
        ],
    );
    check("2018-01-31T01:49:59.000Z", &["1517363399", "20180131014959"]);
    check("1970-01-01T00:00:00.000Z", &["0"]);
    check(
        "1969-12-31T23:59:59.999Z",
        &["-1", "1969-12-31T23:59:59.999Z", "1969-12-31T23:59:59.9995Z"],
    );
    for never in ["253402300799999", "999999999999999", "9223372036854775807"] {
        check(never, &[never]);
    }
}

#[test]
fn dates_have_many_spellings() {
    check(
        "2018-01-31T00:00:00.000Z",
        &[
            "2018-01-31",
            "20180131",
            "2018/1/31",
            "31.01.2018",
            "31/01/2018",
            "1/31/2018",
            "31 Jan 2018",
            "January 31, 2018",
        ],
    );
    check(
        "2018-01-31T13:05:00.000Z",
        &[
            "2018-01-31T14:05:00+01:00",
            "2018-01-31T13:05",
            "2018-01-31 13:05:00",
            "2018-01-31 13:05:00 UTC",
            "2018-01-31 14:05:00.000 +0100",
            "2018-01-31 13:05:00 +0000 UTC",
            "1/31/2018 1:05 PM",
            "Wed, 31 Jan 2018 13:05:00 GMT",
            "Wed Jan 31 13:05:00 UTC 2018",
        ],
    );
}

#[test]
fn relative_times_count_from_now() {
    check("2018-02-03T10:30:00.000Z", &["90m", "1h 30m ago", "-90m", "now-90m"]);
    check("2018-02-03T12:00:00.000Z", &["now"]);
    check("2018-02-02T00:00:00.000Z", &["Yesterday"]);
    check("2018-02-04T00:00:00.000Z", &["tomorrow", "in 12h", "+12h"]);
}

#[test]
fn only_an_unusual_spelling_is_explained() {
    let notes = ["2018-01-31", "1517363399650", "15m", "1517363399"]
        .map(|it| TimeSpec::parse(it).unwrap().1.unwrap_or_default());
    assert_eq!(
        notes,
        ["", "", "", r#""1517363399" is read as seconds since 1970: 2018-01-31T01:49:59.000Z"#]
    );
}

#[test]
fn error_names_both_readings_or_the_valid_spellings() {
    for (text, readings) in [
        ("02/03/2018", "2018-03-02T00:00:00.000Z or 2018-02-03"),
        ("2018", "2018-01-01 or 1970"),
        ("15", "15s ago or 1970"),
        ("201802031200", "2018-02-03T12:00:00.000Z or 1976"),
    ] {
        assert!(TimeSpec::parse(text).unwrap_err().contains(readings), "{text}");
    }
    for text in [
        "",
        "ago",
        "2018-13-01",
        "1x",
        "18446744073709551615s1000ms",
        "12:00:00",
        "01/02/03",
        "2018-01-31 13:05 CET",
        "31 Jan 2018 13:05 CET",
        "1.5E+12",
    ] {
        assert!(
            TimeSpec::parse(text).unwrap_err().contains("is not a time; use RFC 3339"),
            "{text}"
        );
    }
}
