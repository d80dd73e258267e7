//! Filters, sorts and pages a list as its query asks.

use std::cmp::Ordering;

use regex::{Regex, RegexBuilder};
use serde_json::{Value, json};

use super::Call;
use crate::error::{Code, Failure};
use crate::limits;

/// The parameters of a request for a list.
pub(super) struct Selection {
    /// As in RabbitMQ, only a page is filtered.
    page: Option<Page>,
    /// The path of a field, such as `message_stats.ack`.
    sort: Option<String>,
    is_reversed: bool,
}

struct Page {
    number: usize,
    size: usize,
    name: Regex,
}

impl Call {
    pub(super) fn selection(&self) -> Result<Selection, Failure> {
        let mut page = None;
        if let Some(number) = self.number("page")? {
            let size = self.number("page_size")?.unwrap_or(100);
            page = Some(Page { number, size, name: self.name_filter()? });
        }
        let sort = self.parameter("sort").map(String::from);
        Ok(Selection { page, sort, is_reversed: self.flag("sort_reverse")? })
    }

    fn number(&self, name: &str) -> Result<Option<usize>, Failure> {
        let Some(text) = self.parameter(name) else { return Ok(None) };
        match text.parse::<usize>() {
            Ok(number) => Ok(Some(number.max(1))),
            Err(_) => Err(Code::PreconditionFailed.because(format!("{name} must be a number"))),
        }
    }

    fn name_filter(&self) -> Result<Regex, Failure> {
        let text = self.parameter("name").unwrap_or_default();
        if text.len() > limits::NAME_PATTERN_BYTES {
            let most = limits::NAME_PATTERN_BYTES;
            return Err(Code::PreconditionFailed.because(format!("name may have {most} bytes")));
        }
        let pattern =
            if self.flag("use_regex")? { text.into_owned() } else { regex::escape(&text) };
        let mut builder = RegexBuilder::new(&pattern);
        builder.case_insensitive(true).size_limit(limits::NAME_AUTOMATON_BYTES);
        builder.build().map_err(|error| Code::PreconditionFailed.because(format!("name: {error}")))
    }
}

impl Selection {
    /// Whether the order needs more than the names of the items.
    pub(super) fn sorts_by_field(&self) -> bool {
        self.sort.as_deref().is_some_and(|field| field != "name")
    }

    pub(super) fn selects(&self, name: &str) -> bool {
        self.page.as_ref().is_none_or(|page| page.name.is_match(name))
    }

    /// Returns the answer for a whole list.
    pub(super) fn apply(&self, mut items: Vec<Value>) -> Value {
        let total = items.len();
        items.retain(|item| self.selects(item["name"].as_str().unwrap_or_default()));
        self.sort(&mut items);
        let filtered = self.cut(&mut items);
        self.answer(items, filtered, total)
    }

    pub(super) fn sort(&self, items: &mut [Value]) {
        if let Some(path) = &self.sort {
            items.sort_by(|one, other| compare(field(one, path), field(other, path)));
        }
    }

    /// Reduces a sorted list to the page. Returns its length before.
    pub(super) fn cut<T>(&self, items: &mut Vec<T>) -> usize {
        let length = items.len();
        if self.is_reversed {
            items.reverse();
        }
        if let Some(page) = &self.page {
            items.drain(..length.min(page.size.saturating_mul(page.number - 1)));
            items.truncate(page.size);
        }
        length
    }

    pub(super) fn answer(&self, items: Vec<Value>, filtered: usize, total: usize) -> Value {
        let Some(page) = &self.page else { return items.into() };
        let mut answer = json!({
            "item_count": items.len(),
            "filtered_count": filtered,
            "total_count": total,
            "page": page.number,
            "page_size": page.size,
            "page_count": filtered.div_ceil(page.size),
        });
        answer["items"] = items.into();
        answer
    }
}

fn field<'a>(item: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(item, |parent, name| &parent[name])
}

/// A missing field comes first.
fn compare(one: &Value, other: &Value) -> Ordering {
    let number = |value: &Value| value.as_f64().unwrap_or(f64::NEG_INFINITY);
    number(one)
        .total_cmp(&number(other))
        .then(one.as_str().cmp(&other.as_str()))
        .then(one.as_bool().cmp(&other.as_bool()))
}
