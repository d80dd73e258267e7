//! Tests sagas without a cluster. The Python SDK's tests expect the same stored states.

use std::time::Duration;

use duramen_proto::v1;

use super::*;
use crate::{Offset, RecordHeader};

const OPEN: &str = r#"{"state":30,"timeouts":{"late":{"due":61000,"offset":4}}}"#;

fn charged(step: &mut SagaStep<u32>) -> Result<(), HandlerError> {
    step.state = Some(step.record.json()?);
    step.set_timeout("late", Duration::from_mins(1));
    Ok(())
}

fn checkout() -> Saga<u32> {
    Saga::new()
        .on("charged", charged)
        .on("late", |step| {
            step.send("payments", "refund", ProducerRecord::json(&step.state)?);
            Ok(())
        })
        .on("packed", |step| {
            step.cancel_timeout("late");
            Ok(())
        })
        .on("shipped", |step| {
            step.complete();
            Ok(())
        })
        .on("misspelled", |step| {
            step.set_timeout("alte", Duration::ZERO);
            Ok(())
        })
}

/// Handles a message at offset 4, whose headers are written `name=value`.
fn handle(headers: &str, stored: Option<&str>) -> Result<v1::Settlement, String> {
    let mut record = SagaStep::<u32>::new("7", "30", None).record;
    record.offset = Offset::new(4);
    for (key, value) in headers.split(' ').filter_map(|it| it.split_once('=')) {
        record.headers.push(RecordHeader { key: key.into(), value: Some(value.to_owned().into()) });
    }
    let handled =
        checkout().handle(record, stored.map(str::as_bytes), Timestamp::from_millis(1000));
    handled.map(|it| it.0).map_err(|error| error.to_string())
}

fn sent(settlement: &v1::Settlement) -> Vec<String> {
    let text = |output: &v1::Output| {
        let record = output.record.clone().unwrap();
        assert_eq!(record.key.unwrap(), "7");
        let mut words = vec![output.topic.clone()];
        for header in record.headers {
            words.push(format!("{}={}", header.key, header.value.unwrap().escape_ascii()));
        }
        words.join(" ")
    };
    settlement.outputs.iter().map(text).collect()
}

#[test]
fn handler_is_tested_with_a_step_alone() {
    let mut step = SagaStep::new("7", "30", None);
    charged(&mut step).unwrap();
    assert_eq!((step.state, step.timeouts["late"]), (Some(30), Some(Duration::from_mins(1))));
}

#[test]
fn timeout_is_a_delayed_output_that_the_state_names() {
    let settlement = handle("type=charged", None).unwrap();
    assert_eq!(settlement.state.as_ref().unwrap(), OPEN);
    let expected = "saga delay=60000 type=late duramen-timeout=4/61000 duramen-conversation=7 duramen-cause=saga/0/4";
    assert_eq!(sent(&settlement), [expected]);
}

#[test]
fn due_timeout_goes_behind_the_events_that_wait() {
    let settlement = handle("delay=60000 type=late duramen-timeout=4/61000", Some(OPEN)).unwrap();
    assert_eq!(settlement.outcome(), v1::Outcome::Done);
    assert_eq!(sent(&settlement), ["saga type=late duramen-timeout=4/61000"]);
}

#[test]
fn timeout_fires_once_and_keeps_its_conversation() {
    let timeout = "type=late duramen-timeout=4/61000 duramen-conversation=c traceparent=t";
    let settlement = handle(timeout, Some(OPEN)).unwrap();
    assert_eq!(settlement.state.as_ref().unwrap(), r#"{"state":30,"timeouts":{}}"#);
    let expected =
        "payments type=refund duramen-conversation=c traceparent=t duramen-cause=saga/0/4";
    assert_eq!(sent(&settlement), [expected]);
}

#[test]
fn canceled_replaced_and_completed_timeouts_change_nothing() {
    let canceled = handle("type=packed", Some(OPEN)).unwrap().state.unwrap();
    assert_eq!(handle("type=shipped", Some(OPEN)).unwrap().state, None);
    let replaced = OPEN.replace(":4", ":9");
    let replayed = OPEN.replace("61000", "62000");
    let canceled = std::str::from_utf8(&canceled).unwrap();
    for stored in [Some(canceled), Some(&replaced), Some(&replayed), None] {
        assert_eq!(handle("type=late duramen-timeout=4/61000", stored), Ok(Settled::done().0));
    }
}

#[test]
fn what_no_handler_can_take_is_a_failure() {
    for (headers, stored, expected) in [
        ("", None, "no header `type`"),
        ("type=lost", None, r#"no handler for "lost""#),
        ("type=misspelled", None, r#"no handler for "alte""#),
        ("type=shipped", Some(r#"{"state":"paid","timeouts":{}}"#), "does not fit"),
    ] {
        assert!(handle(headers, stored).unwrap_err().contains(expected), "{expected}");
    }
}
