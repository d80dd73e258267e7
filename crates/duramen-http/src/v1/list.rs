//! Divides lists into pages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ApiError;
use super::route::Reply;
use crate::limits;

/// The query of a list that is ordered by name.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    /// The number of rows: 100 by default, at most 1,000.
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// A part of the name, in any case.
    search: Option<String>,
}

/// The place of a page in its list.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Page {
    /// The number of rows on all pages.
    total: usize,
    /// The `after` of the next page; null on the last page.
    next: Option<String>,
}

impl ListQuery {
    pub(super) fn page<T>(&self, mut rows: Vec<T>, name: fn(&T) -> &str) -> Reply<(Vec<T>, Page)> {
        let is_match = searcher(self.search.as_deref());
        rows.retain(|row| is_match(name(row)));
        rows.sort_by(|a, b| name(a).cmp(name(b)));
        let first = rows.partition_point(|row| Some(name(row)) <= self.after.as_deref());
        page(rows, first, self.limit, |_, row| name(row).to_owned())
    }
}

pub(super) fn searcher(search: Option<&str>) -> impl Fn(&str) -> bool + use<> {
    let search = search.unwrap_or_default().to_lowercase();
    move |name| search.is_empty() || name.to_lowercase().contains(&search)
}

/// Returns the page that begins at an index. `cursor` receives its last row and that row's index.
pub(super) fn page<T>(
    rows: Vec<T>,
    first: usize,
    limit: Option<usize>,
    cursor: impl Fn(usize, &T) -> String,
) -> Reply<(Vec<T>, Page)> {
    let limit = within("limit", limit, limits::ROWS_MAX)?.unwrap_or(limits::ROWS);
    let (total, last) = (rows.len(), first.saturating_add(limit - 1));
    let next = rows.get(last).filter(|_| last + 1 < total).map(|row| cursor(last, row));
    Ok((rows.into_iter().skip(first).take(limit).collect(), Page { total, next }))
}

/// Checks that a parameter is between 1 and `most`.
pub(super) fn within<T>(name: &str, value: Option<T>, most: T) -> Reply<Option<T>>
where
    T: Copy + Default + Ord + std::fmt::Display,
{
    if value.is_some_and(|value| value == T::default() || value > most) {
        return Err(ApiError::invalid(format_args!("{name} must be between 1 and {most}")));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_a_list_once_and_have_a_limit() {
        let list = |query: &str| {
            let query: ListQuery = serde_urlencoded::from_str(query).unwrap();
            let (rows, page) = query.page(vec!["b", "Ab", "c", "a"], |row| row).ok()?;
            Some(format!("{} {} {}", rows.join(","), page.total, page.next.unwrap_or_default()))
        };
        assert_eq!(list("limit=2").unwrap(), "Ab,a 4 a");
        assert_eq!(list("limit=2&after=a").unwrap(), "b,c 4 ");
        assert_eq!(list(&format!("search=A&limit={}", limits::ROWS_MAX)).unwrap(), "Ab,a 2 ");
        assert_eq!(
            [list("limit=0"), list(&format!("limit={}", limits::ROWS_MAX + 1))],
            [None, None]
        );
    }
}
