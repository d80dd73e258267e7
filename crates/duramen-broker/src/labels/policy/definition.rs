//! Which keys and values the definition of a policy can have.

use duramen_topology::PolicyRole;
use serde_json::Value;

use super::{ALTERNATE, Definition, label_of, text};
use crate::labels::amqp::{
    DEAD_EXCHANGE, DEAD_ROUTING_KEY, MAX_AGE, OVERFLOW, QueueType, age_ms, check,
};

/// Returns the types of queues that a policy with a key can match, or `None` if the key is unknown.
pub(crate) fn types_of(key: &str) -> Option<&'static [QueueType]> {
    use QueueType::{Classic, Quorum, Stream};
    Some(match key {
        "message-ttl" | "expires" | "max-length" | "overflow" => &[Classic, Quorum],
        "dead-letter-exchange" | "dead-letter-routing-key" => &[Classic, Quorum],
        "delivery-limit" | "dead-letter-strategy" | "target-group-size" => &[Quorum],
        "max-in-memory-bytes" | "max-in-memory-length" => &[Quorum],
        "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => &[Stream],
        "queue-mode" | "queue-master-locator" => &[Classic],
        "max-length-bytes" | "consumer-timeout" | ALTERNATE => &[Classic, Quorum, Stream],
        "queue-version" | "queue-leader-locator" | "stream-filter-size-bytes" => {
            &[Classic, Quorum, Stream]
        }
        // RabbitMQ 3 mirrors classic queues by these.
        _ if key.starts_with("ha-") => &[Classic],
        _ => return None,
    })
}

/// Whether a key changes which messages are delivered.
#[must_use]
pub fn has_effect(key: &str) -> bool {
    key == ALTERNATE || label_of(key).is_some() || types_of(key).is_none()
}

/// Returns the reason why a key cannot have a value.
pub(crate) fn check_entry(role: PolicyRole, key: &str, value: &Value) -> Result<(), String> {
    if types_of(key).is_none() {
        return Err(format!("Duramen does not support the key '{key}'"));
    }
    let label = label_of(key);
    let is_name = key == ALTERNATE || matches!(label, Some(DEAD_EXCHANGE | DEAD_ROUTING_KEY));
    if is_name && role == PolicyRole::Operator {
        return Err(format!("an operator policy cannot set {key}"));
    }
    if is_name {
        let is_valid = value.as_str().is_some_and(|name| name.len() <= usize::from(u8::MAX));
        return if is_valid {
            Ok(())
        } else {
            Err(format!("{key} needs a name of up to 255 bytes"))
        };
    }
    let Some(label) = label else { return Ok(()) };
    let is_text = matches!(label, OVERFLOW | MAX_AGE);
    if !is_text && !value.is_i64() {
        return Err(format!("{key} needs a whole number"));
    }
    match text(label, value) {
        Some(text) => check(label, &text).map_err(|expected| format!("{key} needs {expected}")),
        None => Ok(()),
    }
}

/// Adds the definition of an operator policy. Of two numbers, the smaller one applies.
pub(crate) fn restrict(definition: &mut Definition, operator: &Definition) {
    // -1 stands for no limit.
    let size = |value: &Value| match value {
        Value::String(age) => age_ms(age).unwrap_or(i64::MAX),
        _ => value.as_i64().filter(|it| *it >= 0).unwrap_or(i64::MAX),
    };
    for (key, value) in operator {
        if definition.get(key).is_none_or(|own| size(own) >= size(value)) {
            definition.insert(key.clone(), value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operator_policy_raises_no_limit() {
        let parse = |it: Value| it.as_object().unwrap().clone();
        let mut own = parse(json!({"max-age": "1D", "max-length": 9, "delivery-limit": -1}));
        restrict(&mut own, &parse(json!({"max-age": "30h", "max-length": 5, "delivery-limit": 3})));
        assert_eq!(own, parse(json!({"max-age": "1D", "max-length": 5, "delivery-limit": 3})));
    }
}
