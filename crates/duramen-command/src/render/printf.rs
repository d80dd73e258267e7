//! Translates the format strings of kcat and rpk, such as `%k %v\n`, into templates.

const RULE: &str = "use %t %p %o %k %v %s %h %d %T and %%, without modifiers; or use --json";

/// Returns the template for a format. Every record ends with a line break, so a final one in the
/// format is dropped.
pub(super) fn to_template(format: &str) -> Result<String, &'static str> {
    let mut template = String::new();
    let mut rest = format.chars();
    while !matches!(rest.as_str(), "\\n" | "\n")
        && let Some(next) = rest.next()
    {
        match next {
            '%' => template.push_str(match rest.next() {
                Some('%') => "%",
                _ if rest.as_str().starts_with('{') => return Err(RULE),
                Some('t') => "{topic}",
                Some('p') => "{partition}",
                Some('o') => "{offset}",
                Some('k') => "{key}",
                Some('v' | 's') => "{value}",
                Some('h') => "{headers}",
                Some('d' | 'T') => "{timestamp}",
                _ => return Err(RULE),
            }),
            '{' | '}' => template.extend([next, next]),
            '\\' => template.extend([next].into_iter().chain(rest.next())),
            _ => template.push(next),
        }
    }
    if format.contains('%') { Ok(template) } else { Err(RULE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_become_templates() {
        assert_eq!(to_template(r"%t\t%k=%s\n").unwrap(), r"{topic}\t{key}={value}");
        assert_eq!(to_template(r"{%o} 5%%\\n").unwrap(), r"{{{offset}}} 5%\\n");
        for wrong in ["json", "%", "%x", "%v{hex}"] {
            assert_eq!(to_template(wrong), Err(RULE), "{wrong}");
        }
    }
}
