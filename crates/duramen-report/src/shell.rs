//! Writes suggested commands, so that an operator can paste them whatever names they contain.

use std::fmt;

use crate::escape::is_hidden;

/// A `duramen` command with quoted arguments.
#[derive(Clone, Debug)]
#[must_use]
pub struct Command {
    subcommand: &'static str,
    operands: Vec<String>,
    options: Vec<String>,
}

/// Starts a command, such as `group describe`.
pub const fn duramen(subcommand: &'static str) -> Command {
    Command { subcommand, operands: Vec::new(), options: Vec::new() }
}

impl Command {
    /// Adds a positional argument.
    pub fn operand(mut self, value: impl fmt::Display) -> Self {
        self.operands.push(value.to_string());
        self
    }

    /// Adds an option with a value.
    pub fn option(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.options.push(option(name, &value.to_string()));
        self
    }

    /// Adds options that are written as they are.
    pub fn flags(mut self, text: &'static str) -> Self {
        self.options.push(text.to_owned());
        self
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operands: Vec<_> = self.operands.iter().map(|operand| word(operand)).collect();
        let options = self.options.clone();
        let words = if self.operands.iter().any(|operand| operand.starts_with('-')) {
            [options, vec!["--".to_owned()], operands].concat()
        } else {
            [operands, options].concat()
        };
        f.write_str("duramen ")?;
        f.write_str(self.subcommand)?;
        words.iter().try_for_each(|word| write!(f, " {word}"))
    }
}

/// Writes an option so that its value cannot be taken for another option.
fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{name}{separator}{}", word(value))
}

/// Quotes a word for a shell if necessary. The result has no hidden characters.
#[must_use]
pub fn word(text: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-/@:".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    if text.contains(is_hidden) {
        // No quote remains inside, so a shell without `$'…'` only gets a wrong name.
        let byte = |byte: u8| match char::from(byte) {
            plain if is_plain(plain) => plain.to_string(),
            _ => format!("\\{byte:03o}"),
        };
        return format!("$'{}'", text.bytes().map(byte).collect::<String>());
    }
    // Backslashes are outside of the quotes, because fish interprets them inside.
    let quote = |character: char| match character {
        '\'' | '\\' => format!("'\\{character}'"),
        _ => character.to_string(),
    };
    format!("'{}'", text.chars().map(quote).collect::<String>())
}

/// Returns the first `duramen` command in a suggestion. It ends at an unquoted semicolon.
#[must_use]
pub fn first_command(advice: &str) -> Option<&str> {
    let command = &advice[advice.find("duramen ")?..];
    let (mut is_quoted, mut is_escaped) = (false, false);
    let end = command.find(|character| {
        match (std::mem::take(&mut is_escaped), is_quoted, character) {
            (false, _, '\'') => is_quoted = !is_quoted,
            (false, false, '\\') => is_escaped = true,
            (false, false, ';') => return true,
            _ => {}
        }
        false
    });
    Some(&command[..end.unwrap_or(command.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 10] = [
        "",
        "a b",
        "$(echo a) `echo b` $HOME",
        "it's; echo a",
        r"\'; echo a; '",
        "a\\",
        "*",
        "~ !! #ü",
        "a\u{202e}7'; echo b",
        "a\n\x1b[2J",
    ];

    #[test]
    fn shell_reads_a_quoted_word_as_the_name() {
        for name in NAMES {
            let quoted = word(name);
            assert!(!quoted.contains(is_hidden), "{quoted:?}");
            let script = format!("printf '<%s>' {quoted}");
            let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("<{name}>"));
        }
    }

    #[test]
    fn name_with_a_leading_dash_is_not_an_option() {
        let reset = |group, topic| {
            duramen("group reset").operand(group).option("--topic", topic).flags("--to-latest")
        };
        assert_eq!(reset("g", "t").to_string(), "duramen group reset g --topic t --to-latest");
        assert_eq!(
            reset("--yes", "-t").to_string(),
            "duramen group reset --topic=-t --to-latest -- --yes"
        );
    }

    #[test]
    fn first_command_ends_after_its_names() {
        for name in NAMES {
            let command = duramen("group describe").operand(name).to_string();
            let advice = format!("it's idle; see: {command}; or: duramen doctor");
            assert_eq!(first_command(&advice), Some(command.as_str()));
        }
        assert_eq!(first_command("wait"), None);
    }
}
