//! Escapes characters that would control a terminal, or hide or reorder the text around them.
//!
//! The escapes are those of JSON, so escaping a JSON document does not change its value.

use std::borrow::Cow;

/// Whether a character is a control character, is invisible, or changes the direction of text.
#[must_use]
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}'
                | '\u{200b}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}'
                | '\u{feff}'
        )
}

/// Escapes all hidden characters, so that the result is one line.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    escape(text, &[], "\\")
}

/// Escapes all hidden characters except for line feeds and tabs.
#[must_use]
pub fn multiline(text: &str) -> Cow<'_, str> {
    escape(text, &['\n', '\t'], "\\")
}

/// Like [`multiline`], and also escapes bytes that are not UTF-8.
#[must_use]
pub fn bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(&multiline(chunk.valid()));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Escapes the labels of a page in Prometheus' text format, where a backslash must be doubled.
#[must_use]
pub fn metrics(page: &str) -> Cow<'_, str> {
    escape(page, &['\n'], "\\\\")
}

fn escape<'a>(text: &'a str, kept: &[char], backslash: &str) -> Cow<'a, str> {
    let is_escaped = |character: char| is_hidden(character) && !kept.contains(&character);
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if !is_escaped(character) {
            escaped.push(character);
            continue;
        }
        escaped.push_str(backslash);
        match character {
            '\n' => escaped.push('n'),
            '\r' => escaped.push('r'),
            '\t' => escaped.push('t'),
            _ => escaped.push_str(&format!("u{:04x}", u32::from(character))),
        }
    }
    escaped.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_characters_are_escaped() {
        let text = "a\x1b[2J\u{9b}\u{202e}\x7f\r\n\tü";
        assert_eq!(line(text), r"a\u001b[2J\u009b\u202e\u007f\r\n\tü");
        assert_eq!(multiline(text), "a\\u001b[2J\\u009b\\u202e\\u007f\\r\n\tü");
        assert_eq!(bytes(b"\x9b2J\x07\xc3\xbc\n"), "\\x9b2J\\u0007ü\n");
        assert_eq!(metrics("a{b=\"\u{202e}\"} 1\n"), "a{b=\"\\\\u202e\"} 1\n");
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = "größe 日本語 שלום 👩\u{200d}💻 a\\b";
        assert_eq!(line(text), text);
    }
}
