//! The rule for suggested commands: a name is never formatted into one, because it needs quotes.

use super::{File, Finding};

/// The words after which a placeholder is a number, or the name of an existing topic, which has no
/// special characters.
const HARMLESS: [&str; 3] = ["--replicas ", "node remove ", " -- "];

/// Checks the code of a crate, without its comments and tests.
pub(super) fn check(file: &File) -> Vec<Finding> {
    if !file.path.starts_with("crates/") || file.path.contains("/tests") {
        return Vec::new();
    }
    let lines = (1..).zip(file.text.lines().map(str::trim_start));
    let lines = lines.take_while(|(_, line)| *line != "mod tests {");
    let (mut findings, mut joined) = (Vec::new(), String::new());
    for (number, line) in lines.filter(|(_, line)| !line.starts_with("//")) {
        joined.push_str(line.trim_end_matches('\\'));
        if line.ends_with('\\') {
            continue;
        }
        if std::mem::take(&mut joined).split("duramen ").skip(1).any(has_placeholder) {
            let rule = "build this command with duramen_report::shell, which quotes names";
            findings.push(Finding::new(&file.path, number, rule));
        }
    }
    findings
}

/// Whether the command at the start of the text has a placeholder for a name.
fn has_placeholder(text: &str) -> bool {
    let command = text.split(['"', '`', '\'', ';', ',', ':']).next().unwrap_or_default();
    let mut placeholders = command.match_indices('{');
    placeholders.any(|(at, _)| !HARMLESS.iter().any(|word| command[..at].ends_with(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_not_be_formatted_into_commands() {
        for (text, findings) in [
            ("\"see: duramen group explain {group}\"", 1),
            ("\"see: duramen group \\\n    explain {}\"", 1),
            ("\"see `duramen txn list` for {name}\"", 0),
            ("\"duramen topic create first --replicas {replicas}\"", 0),
            ("// duramen group explain {group}", 0),
        ] {
            let file = File { path: "crates/a/src/a.rs".into(), text: text.into() };
            assert_eq!(check(&file).len(), findings, "{text}");
        }
    }
}
