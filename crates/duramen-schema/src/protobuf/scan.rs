//! Examines the text of a file for what the parser cannot handle.

use std::sync::LazyLock;

use regex::Regex;

use crate::error::RegistryError;
use crate::limits::{PROTOBUF_NAME_BYTES_MAX, PROTOBUF_SHARED_OPTIONS_MAX};

/// A comment, a string, a word, or any other character.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?://|#).*|(?s:/\*.*?(?:\*/|$))|"(?:[^"\\\n]|\\.)*"?|'(?:[^'\\\n]|\\.)*'?|[[:word:]]+|(?s:.)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The statements of which the parser copies a part many times.
enum Within {
    Other,
    /// The name after `extend`, with its length so far.
    Extendee(usize),
    /// The ranges after `extensions`, with their number so far.
    Ranges(usize),
}

/// Returns the text without comments, so that the parser sees the same tokens as this check. Lines
/// keep their numbers.
pub(super) fn checked_code(text: &str) -> Result<String, RegistryError> {
    let (mut code, mut within) = (String::new(), Within::Other);
    for token in
        TOKEN.find_iter(text.trim_end().trim_start_matches('\u{feff}')).map(|it| it.as_str())
    {
        if ["//", "/*", "#"].iter().any(|start| token.starts_with(start)) {
            code.extend(token.matches('\n').chain([" "]));
            continue;
        }
        if matches!((&within, token), (Within::Ranges(_), "[")) {
            complete_range(&mut code);
        }
        code += token;
        within = match (within, token) {
            (Within::Extendee(bytes), "{") if bytes > PROTOBUF_NAME_BYTES_MAX => {
                return Err(RegistryError::invalid("the name after `extend` is too long"));
            }
            (Within::Ranges(count), "[") if count > PROTOBUF_SHARED_OPTIONS_MAX => {
                return Err(RegistryError::invalid("too many ranges of extensions share options"));
            }
            (_, "{" | "[" | ";" | "=") => Within::Other,
            (Within::Extendee(bytes), _) => Within::Extendee(bytes + token.len()),
            (Within::Ranges(count), ",") => Within::Ranges(count + 1),
            (Within::Other, "extend") => Within::Extendee(0),
            (Within::Other, "extensions") => Within::Ranges(1),
            (within, _) => within,
        };
    }
    Ok(code)
}

/// Turns a single number at the end into a range, because the parser accepts options only after one.
fn complete_range(code: &mut String) {
    let mut words = code.rsplit(|it: char| !it.is_alphanumeric()).filter(|it| !it.is_empty());
    if let Some(last) = words.next().filter(|it| it.starts_with(|it: char| it.is_ascii_digit()))
        && words.next() != Some("to")
    {
        *code += &format!(" to {last} ");
    }
}
