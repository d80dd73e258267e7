//! Translates the filters of Pub/Sub into those of queues.
//!
//! ```text
//! expression = term { "AND" term } | term { "OR" term }
//! term       = ("NOT" | "-") term | "(" expression ")" | "attributes" ":" name
//!            | attribute ("=" | "!=") string | "hasPrefix" "(" attribute "," string ")"
//! attribute  = "attributes" "." name
//! name       = a word, or a string
//! ```

use crate::error::CallError;
use crate::limits::FILTER_BYTES_MAX;
use crate::message::header_name;

/// Returns the queue's filter, or `None` if the text is blank.
pub(crate) fn translate(text: &str) -> Result<Option<String>, CallError> {
    if text.len() > FILTER_BYTES_MAX {
        let rule = format_args!("must have at most {FILTER_BYTES_MAX} bytes");
        return Err(CallError::invalid("filter", rule));
    }
    let mut parser = Parser { rest: text.trim() };
    if parser.rest.is_empty() {
        return Ok(None);
    }
    let translated = parser.expression()?;
    if !parser.rest.is_empty() {
        return Err(parser.expected("the end, or parentheses between AND and OR,"));
    }
    // This rejects expressions that are nested too deeply for a queue.
    duramen_queue::Filter::parse(&translated)?;
    Ok(Some(translated))
}

struct Parser<'a> {
    /// The text that is not parsed yet, without leading spaces.
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn expression(&mut self) -> Result<String, CallError> {
        let mut terms = vec![self.term()?];
        let (keyword, operator) =
            if self.word() == "OR" { ("OR", " || ") } else { ("AND", " && ") };
        while self.keyword(keyword) {
            terms.push(self.term()?);
        }
        Ok(terms.join(operator))
    }

    fn term(&mut self) -> Result<String, CallError> {
        if self.skip("-") || self.keyword("NOT") {
            Ok(format!("!{}", self.term()?))
        } else if self.skip("(") {
            let inner = self.expression()?;
            self.require(")")?;
            Ok(format!("({inner})"))
        } else if self.keyword("hasPrefix") {
            ["(", "attributes", "."].into_iter().try_for_each(|token| self.require(token))?;
            let header = self.header()?;
            self.require(",")?;
            let prefix = quote(&self.string()?)?;
            self.require(")")?;
            Ok(format!("{header} starts_with {prefix}"))
        } else if self.keyword("attributes") {
            self.test()
        } else {
            Err(self.expected("attributes, hasPrefix, NOT or ("))
        }
    }

    fn test(&mut self) -> Result<String, CallError> {
        if self.skip(":") {
            return Ok(format!("{} exists", self.header()?));
        }
        self.require(".")?;
        let header = self.header()?;
        let operator = if self.skip("!=") { "!=" } else { self.require("=").map(|()| "==")? };
        Ok(format!("{header} {operator} {}", quote(&self.string()?)?))
    }

    /// Parses the name of an attribute, and returns the field that contains it.
    fn header(&mut self) -> Result<String, CallError> {
        let word = self.word();
        let name = if word.is_empty() { self.string()? } else { word.to_owned() };
        self.skip(word);
        Ok(format!("header.{}", quote(&header_name(name))?))
    }

    fn string(&mut self) -> Result<String, CallError> {
        let mut letters = self.rest.chars();
        let malformed = || self.expected("a string in quotes");
        let quote = letters.next().filter(|it| matches!(it, '"' | '\'')).ok_or_else(malformed)?;
        let mut text = String::new();
        loop {
            match letters.next().ok_or_else(malformed)? {
                '\\' => {
                    text.push(escaped(&mut letters).ok_or_else(|| self.expected("valid escapes"))?)
                }
                letter if letter == quote => break,
                letter => text.push(letter),
            }
        }
        self.rest = letters.as_str().trim_start();
        Ok(text)
    }

    /// Returns the next word without skipping it.
    fn word(&self) -> &'a str {
        let is_end = |letter: char| !letter.is_alphanumeric() && !matches!(letter, '_' | '-');
        &self.rest[..self.rest.find(is_end).unwrap_or(self.rest.len())]
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        self.word() == keyword && self.skip(keyword)
    }

    fn skip(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest.trim_start()).is_some()
    }

    fn require(&mut self, token: &str) -> Result<(), CallError> {
        if self.skip(token) { Ok(()) } else { Err(self.expected(token)) }
    }

    fn expected(&self, what: &str) -> CallError {
        CallError::invalid("filter", format_args!("expected {what} at {:?}", self.rest))
    }
}

/// Parses what follows a backslash.
fn escaped(letters: &mut std::str::Chars<'_>) -> Option<char> {
    let digits = match letters.next()? {
        letter @ ('\\' | '"' | '\'') => return Some(letter),
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => return None,
    };
    char::from_u32(
        (0..digits).try_fold(0, |code, _| Some(code << 4 | letters.next()?.to_digit(16)?))?,
    )
}

/// The filters of queues have no escapes.
fn quote(text: &str) -> Result<String, CallError> {
    let quote = ['\'', '"'].into_iter().find(|quote| !text.contains(*quote));
    let quote =
        quote.ok_or_else(|| CallError::unsupported("both kinds of quotes in a filter's string"))?;
    Ok(format!("{quote}{text}{quote}"))
}

#[cfg(test)]
mod tests {
    use duramen_broker::PlainRecord;
    use duramen_queue::Filter;
    use proptest::prelude::*;

    use super::*;

    fn matches(filter: &str, attributes: &[(&str, &str)]) -> bool {
        let mut record = PlainRecord::default();
        for (name, value) in attributes {
            record.set_header(&header_name((*name).to_owned()), (*value).to_owned());
        }
        Filter::parse(&translate(filter).unwrap().unwrap_or_default()).unwrap().matches(&record)
    }

    #[test]
    fn filters_select_as_documented_by_google() {
        let attributes = [("name", "com"), ("a.b/c", "\u{307F} '"), ("ttl", "5"), ("empty", "")];
        for (filter, expected) in [
            (" ", true),
            ("attributes:name", true),
            ("attributes:empty AND attributes:ttl", true),
            ("NOT attributes:name", false),
            ("-attributes:other", true),
            (r#"attributes.name = "com""#, true),
            (r#"attributes.name="co""#, false),
            (r#"attributes.name != "com""#, false),
            (r#"attributes.other != "com""#, true),
            (r#"hasPrefix(attributes.name, "co")"#, true),
            (r#"NOT hasPrefix(attributes.other, "")"#, true),
            (r#"attributes."a.b/c" = "\u307F \'""#, true),
            (r#"attributes:x OR attributes:y OR attributes:"a.b/c""#, true),
            ("attributes:x AND (attributes:y OR attributes:name)", false),
            ("NOT attributes:x AND attributes:y", false),
            ("NOT (attributes:x AND attributes:y)", true),
        ] {
            assert_eq!(matches(filter, &attributes), expected, "{filter}");
        }
    }

    #[test]
    fn invalid_and_long_filters_are_rejected() {
        let long = |bytes: usize| format!("attributes:{}", "a".repeat(bytes - 11));
        assert!(translate(&long(FILTER_BYTES_MAX)).is_ok());
        for filter in [
            "attributes:a AND attributes:b OR attributes:c",
            "attributes:a and attributes:b",
            "attributes.a = b",
            r#"attributes.a = "b"#,
            r#"attributes.a = "\q""#,
            r#"attributes.a = "\"'""#,
            r#"data = "b""#,
            "(attributes:a",
            &"(".repeat(FILTER_BYTES_MAX),
            &long(FILTER_BYTES_MAX + 1),
        ] {
            assert!(translate(filter).is_err(), "{filter}");
        }
    }

    proptest! {
        #[test]
        fn strings_cannot_change_the_expression(name in "[ -&(-~é]{1,20}", value in "[ !#-~é]{0,20}") {
            let escape = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
            let filter = format!(r#"attributes."{}" = "{}""#, escape(&name), escape(&value));
            prop_assert!(matches(&filter, &[(&name, &value)]));
            let longer = value + " ";
            prop_assert!(!matches(&filter, &[(&name, &longer)]));
        }
    }
}
