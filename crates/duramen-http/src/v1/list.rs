//! Divides lists into pages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    pub(super) search: Option<String>,
    /// For topics, groups, queues, exchanges, transactions and connections: a field with a number,
    /// or `-FIELD` for the largest first.
    sort: Option<String>,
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
    pub(super) fn page<T>(&self, rows: Vec<T>, name: fn(&T) -> &str) -> Reply<(Vec<T>, Page)> {
        self.reject_sort()?;
        self.candidates(rows, name)
    }

    pub(super) fn reject_sort(&self) -> Reply<()> {
        if self.sort.is_some() {
            return Err(ApiError::invalid("this list is always sorted by name"));
        }
        Ok(())
    }

    /// Returns the rows whose figures [`Self::sorted`] needs.
    pub(super) fn candidates<T>(
        &self,
        mut rows: Vec<T>,
        name: fn(&T) -> &str,
    ) -> Reply<(Vec<T>, Page)> {
        let is_match = searcher(self.search.as_deref());
        rows.retain(|row| is_match(name(row)));
        rows.sort_by(|a, b| name(a).cmp(name(b)));
        if self.sort.is_some() {
            return all_for_sorting(rows);
        }
        let first = rows.partition_point(|row| Some(name(row)) <= self.after.as_deref());
        page(rows, first, self.limit, |_, row| name(row).to_owned())
    }

    /// Like [`Self::candidates`], for rows that are already selected and ordered.
    pub(super) fn ordered_candidates<T>(&self, rows: Vec<T>) -> Reply<(Vec<T>, Page)> {
        if self.sort.is_some() { all_for_sorting(rows) } else { self.by_position(rows) }
    }

    /// Returns the page of the completed candidates.
    pub(super) fn sorted<T: Serialize>(
        &self,
        rows: Vec<T>,
        by_name: Page,
    ) -> Reply<(Vec<T>, Page)> {
        if self.sort.is_some() { self.in_order(rows) } else { Ok((rows, by_name)) }
    }

    /// Returns a page of selected rows, in the order of `sort` or else their own. Unknown figures come last.
    pub(super) fn in_order<T: Serialize>(&self, rows: Vec<T>) -> Reply<(Vec<T>, Page)> {
        let Some(sort) = &self.sort else { return self.by_position(rows) };
        let (field, sign) = sort.strip_prefix('-').map_or((sort.as_str(), 1.0), |it| (it, -1.0));
        let rank = |row: T| match serde_json::json!(row).get(field)? {
            Value::Null => Some((f64::INFINITY, row)),
            figure => Some((sign * figure.as_f64()?, row)),
        };
        let example = serde_json::json!(rows.first());
        let fields: Vec<_> = example
            .as_object()
            .into_iter()
            .flatten()
            .filter(|it| it.1.is_number())
            .map(|it| it.0)
            .collect();
        let ranked = rows.into_iter().map(rank).collect::<Option<Vec<_>>>();
        let mut ranked = ranked.ok_or_else(|| {
            ApiError::invalid(format_args!(
                "sort must name a field with a number, such as {fields:?}"
            ))
        })?;
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0));
        self.by_position(ranked.into_iter().map(|it| it.1).collect())
    }

    /// Returns a page of rows that are already selected and ordered.
    pub(super) fn by_position<T>(&self, rows: Vec<T>) -> Reply<(Vec<T>, Page)> {
        let first = self.after.as_deref().map_or(Ok(0), str::parse);
        let first = first
            .map_err(|_| ApiError::invalid("after must be the next of a page in the same order"))?;
        page(rows, first, self.limit, |index, _| (index + 1).to_string())
    }
}

fn all_for_sorting<T>(rows: Vec<T>) -> Reply<(Vec<T>, Page)> {
    let (total, most) = (rows.len(), limits::SORTED_ROWS);
    if total > most {
        return Err(ApiError::invalid(format_args!(
            "at most {most} rows can be sorted; search first"
        )));
    }
    Ok((rows, Page { total, next: None }))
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

    #[test]
    fn rows_are_sorted_across_pages() {
        let list = |query: &str, sizes: &[Option<u8>]| {
            let query: ListQuery = serde_urlencoded::from_str(query).unwrap();
            let rows = sizes.iter().map(|it| serde_json::json!({"size": it})).collect();
            let (rows, page) =
                query.candidates(rows, |_| "").and_then(|it| query.sorted(it.0, it.1)).ok()?;
            Some((rows.iter().map(|it| it["size"].as_u64()).collect::<Vec<_>>(), page.next))
        };
        let sizes = [None, Some(2), Some(10)];
        assert_eq!(
            list("sort=-size&limit=2", &sizes),
            Some((vec![Some(10), Some(2)], Some("2".into())))
        );
        assert_eq!(list("sort=size&after=1", &sizes), Some((vec![Some(10), None], None)));
        assert_eq!(
            [list("sort=age", &sizes), list("sort=size", &vec![None; limits::SORTED_ROWS + 1])],
            [None, None]
        );
    }
}
