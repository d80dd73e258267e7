//! Splits SQL into tokens.

use super::scalar::Scalar;
use crate::limits::SQL_CHARS_MAX;

const SIGNS: [&str; 17] =
    ["<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ",", ".", ";"];

#[derive(Debug)]
pub(super) enum Token {
    Sign,
    /// A keyword or a name.
    Word,
    Parameter,
    /// A name in brackets or double quotes.
    Delimited(String),
    Constant(Scalar),
}

/// Returns each token with its text.
pub(super) fn split(text: &str) -> Result<Vec<(Token, &str)>, String> {
    if text.chars().count() > SQL_CHARS_MAX {
        return Err(format!("an expression may have {SQL_CHARS_MAX} characters"));
    }
    let (mut rest, mut all) = (text.trim_start(), Vec::new());
    while !rest.is_empty() {
        let (token, after) = first(rest).ok_or_else(|| format!("syntax error at {rest:.20}"))?;
        all.push((token, &rest[..rest.len() - after.len()]));
        rest = after.trim_start();
    }
    Ok(all)
}

/// Returns the parts before and after the first semicolon that is not quoted.
pub(super) fn split_at_semicolon(text: &str) -> (&str, &str) {
    let mut rest = text;
    while let Some((_, after)) = first(rest) {
        if rest.starts_with(';') {
            return (&text[..text.len() - rest.len()], after);
        }
        rest = after.trim_start();
    }
    (text, "")
}

/// Returns a token and the text after it.
fn first(text: &str) -> Option<(Token, &str)> {
    let in_word = |it: char| it.is_alphanumeric() || it == '_';
    match text.chars().next()? {
        '\'' => quoted(text, '\'').map(|(it, rest)| (Token::Constant(Scalar::Text(it)), rest)),
        '"' => quoted(text, '"').map(|(it, rest)| (Token::Delimited(it), rest)),
        '[' => quoted(text, ']').map(|(it, rest)| (Token::Delimited(it), rest)),
        '@' => Some((Token::Parameter, text[1..].trim_start_matches(in_word))),
        '0'..='9' => number(text),
        '.' if text[1..].starts_with(|it: char| it.is_ascii_digit()) => number(text),
        letter if in_word(letter) => Some((Token::Word, text.trim_start_matches(in_word))),
        _ => SIGNS.into_iter().find_map(|it| Some((Token::Sign, text.strip_prefix(it)?))),
    }
}

/// The closing character stands for itself if it is doubled.
fn quoted(text: &str, end: char) -> Option<(String, &str)> {
    let (mut content, mut rest) = (String::new(), &text[1..]);
    loop {
        let (part, after) = rest.split_once(end)?;
        content.push_str(part);
        let Some(more) = after.strip_prefix(end) else { return Some((content, after)) };
        content.push(end);
        rest = more;
    }
}

fn number(text: &str) -> Option<(Token, &str)> {
    let in_number = |it: char| it.is_ascii_digit() || it == '.';
    let mut rest = text.trim_start_matches(in_number);
    if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
        rest = exponent.trim_start_matches(['+', '-']).trim_start_matches(in_number);
    }
    let number = &text[..text.len() - rest.len()];
    let kind = if number.contains(['.', 'e', 'E']) { "double" } else { "long" };
    Some((Token::Constant(Scalar::parse(kind, number)?), rest))
}
