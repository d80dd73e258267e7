//! Translates the patterns of Kafka's consumers into those of groups.

/// Escapes the text between `\Q` and `\E`, which Java's `Pattern.quote` writes.
pub(crate) fn without_quotations(pattern: &str) -> String {
    let (mut plain, mut is_quoted, mut rest) = (String::new(), false, pattern.chars().peekable());
    while let Some(next) = rest.next() {
        match next {
            '\\' if rest.next_if_eq(if is_quoted { &'E' } else { &'Q' }).is_some() => {
                is_quoted = !is_quoted
            }
            '\\' if !is_quoted => plain.extend([next].into_iter().chain(rest.next())),
            _ if is_quoted && r"\.+*?()|[]{}^$".contains(next) => plain.extend(['\\', next]),
            _ => plain.push(next),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_part_of_a_pattern_is_escaped() {
        assert_eq!(without_quotations(r"\Qa.b\\E-\d.\\Q\Q+"), r"a\.b\\-\d.\\Q\+");
        assert_eq!(without_quotations(r"a\"), r"a\");
    }
}
