//! A rule as the value of the setting `rule.NAME`: a SQL filter, and perhaps a semicolon and an action.
//!
//! A rule with parameters or a correlation filter has no such text, and is written as the JSON of its label.

use super::format::{Constants, Filter, Rule, Sql};
use super::tokens;

const ALWAYS: &str = "1=1";
const NEVER: &str = "1=0";

pub(crate) fn parse(text: &str) -> Result<Rule, String> {
    let text = text.trim();
    if text.starts_with('{') {
        return serde_json::from_str(text).map_err(|error| error.to_string());
    }
    let (filter, action) = tokens::split_at_semicolon(text);
    let sql = |text: &str| Sql(text.to_owned(), Constants::new());
    let filter = match filter.trim() {
        ALWAYS => Filter::True,
        NEVER => Filter::False,
        other => Filter::Sql(sql(other)),
    };
    let action = action.trim();
    Ok(Rule { filter, action: (!action.is_empty()).then(|| sql(action)) })
}

/// Returns the text for the value of a label.
pub(crate) fn show(stored: &str) -> String {
    let rule = serde_json::from_str(stored).ok();
    rule.as_ref().and_then(plain).unwrap_or_else(|| stored.to_owned())
}

fn plain(rule: &Rule) -> Option<String> {
    let filter = match &rule.filter {
        Filter::True => ALWAYS,
        Filter::False => NEVER,
        Filter::Sql(Sql(text, parameters)) if parameters.is_empty() => text,
        Filter::Sql(_) | Filter::Correlation(..) => return None,
    };
    match &rule.action {
        None => Some(filter.to_owned()),
        Some(Sql(action, parameters)) if parameters.is_empty() => {
            Some(format!("{filter}; {action}"))
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_reads_back_as_it_was_given() {
        for (text, action) in [
            ("1=1", None),
            ("[a;b] = 'c;d'", None),
            ("a = ';'; SET b = 1; REMOVE c", Some("SET b = 1; REMOVE c")),
            ("1=0; REMOVE c", Some("REMOVE c")),
            (r#"{"if":{"sql":["n > @n",{"@n":["int","7"]}]}}"#, None),
            (r#"{"if":{"equal":[{"Label":"a"},{}]},"do":["REMOVE n",{}]}"#, Some("REMOVE n")),
        ] {
            let rule = parse(text).unwrap();
            assert_eq!(rule.action.as_ref().map(|it| it.0.as_str()), action, "{text}");
            assert_eq!(show(&rule.label("r").1), text);
        }
        assert!(parse("{junk").is_err());
        assert_eq!(show("junk"), "junk");
    }
}
