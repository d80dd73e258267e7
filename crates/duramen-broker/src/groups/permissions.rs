//! The permissions that subscriptions need.
//!
//! The coordinator resolves a pattern for the whole group, long after the call and without its
//! caller. A pattern therefore needs the permission for all topics that it could ever match.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_group::{PATTERN_BYTES_MAX, Subscription};

use crate::access::authorize::{Caller, Operation, Resource, ResourceKind};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

pub(super) fn authorize_subscription(
    local: &ServingNode,
    caller: &Caller,
    subscription: &Subscription,
) -> Result<(), BrokerError> {
    authorize_change(local, caller, Some(&subscription.names), subscription.pattern.as_deref())
}

/// Authorizes the parts of a subscription that a member has changed.
pub(super) fn authorize_change(
    local: &ServingNode,
    caller: &Caller,
    names: Option<&BTreeSet<Arc<str>>>,
    pattern: Option<&str>,
) -> Result<(), BrokerError> {
    for name in names.into_iter().flatten() {
        local.guard.authorize(caller, Operation::Describe, Resource::Topic(name))?;
    }
    for prefix in pattern.filter(|it| !it.is_empty()).map(prefixes).unwrap_or_default() {
        local.guard.authorize_prefix(caller, Operation::Describe, ResourceKind::Topic, &prefix)?;
    }
    Ok(())
}

/// Returns prefixes such that each name that the pattern matches starts with one of them.
fn prefixes(pattern: &str) -> Vec<String> {
    // Flags change the meaning of everything after them.
    let is_simple = pattern.len() <= PATTERN_BYTES_MAX && !pattern.contains("(?");
    let Some(outer) = is_simple.then_some(pattern).and_then(alternatives) else {
        return vec![String::new()];
    };
    let inner = outer.into_iter().flat_map(|part| {
        // librdkafka puts each of its patterns into parentheses.
        let enclosed = part.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
        enclosed.and_then(alternatives).unwrap_or_else(|| vec![part])
    });
    inner.map(literal_prefix).collect()
}

/// Splits a pattern at each `|` outside of parentheses. Returns `None` if the parentheses are not
/// balanced, or if the end of a character class is not obvious.
fn alternatives(pattern: &str) -> Option<Vec<&str>> {
    let (mut parts, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    let mut chars = pattern.char_indices();
    while let Some((at, next)) = chars.next() {
        match next {
            '\\' => {
                chars.next()?;
            }
            '[' => {
                let (class, _) = pattern[at + 1..].split_once(']')?;
                if matches!(class, "" | "^") || class.contains(['[', '\\', '(', ')', '|']) {
                    return None;
                }
            }
            '(' => depth += 1,
            ')' => depth = depth.checked_sub(1)?,
            '|' if depth == 0 => {
                parts.push(&pattern[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&pattern[start..]);
    (depth == 0).then_some(parts)
}

fn literal_prefix(alternative: &str) -> String {
    let mut prefix = String::new();
    let mut chars = alternative.strip_prefix('^').unwrap_or(alternative).chars();
    while let Some(next) = chars.next() {
        match next {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '_' | '-' => prefix.push(next),
            '\\' if chars.as_str().starts_with(['.', '-']) => prefix.extend(chars.next()),
            '*' | '+' | '?' | '{' => {
                prefix.pop();
                break;
            }
            _ => break,
        }
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::resolve::compile;

    #[test]
    fn common_patterns_have_their_literal_prefixes() {
        assert_eq!(prefixes(r"shop\.(eu|us)"), ["shop."]);
        assert_eq!(prefixes("shop.orders"), ["shop"]);
        assert_eq!(prefixes("(^orders-[0-9]+)|(^pay.*)"), ["orders-", "pay"]);
    }

    #[test]
    fn no_pattern_matches_a_name_outside_of_its_prefixes() {
        let patterns = [
            "a|x",
            "a?x",
            "a*x",
            "a{0}x",
            "a+*x",
            r"\.?x",
            r"\w",
            "(a)?(x)",
            "(a|x)",
            "a(?i)|X",
            "a[(]|x|[)]",
            "a[](]|x|[])]",
            "a[^](]|x|[^])]",
            r"a[\](]|x|[\])]",
            "a[[a](]|x|[[a])]",
            r"a\(|x|\)",
        ];
        for pattern in patterns {
            assert!(compile(pattern).unwrap().is_match("x"), "{pattern}");
            assert!(prefixes(pattern).iter().any(|it| "x".starts_with(it.as_str())), "{pattern}");
        }
    }
}
