//! Checks that every limit in the code has a row in `docs/internals/tested-limits.md` with the
//! tests that reach it.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

/// The page with the table.
const PAGE: &str = "docs/internals/tested-limits.md";

/// Replaces the tests for limits that stored data cannot reach.
const TUNING: &str = "tuning";

/// A constant of a `limits.rs`: its crate and its name.
type Limit<'a> = (&'a str, &'a str);

/// Compares the constants of all `limits.rs` and their submodules with the page.
pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let Some(page) = files.iter().find(|file| file.path == PAGE) else {
        return vec![Finding::new(PAGE, 0, "the page is missing")];
    };
    let mut limits = BTreeMap::new();
    for file in files {
        let dir = file.path.strip_prefix("crates/");
        let Some((package, _)) = dir.and_then(|path| path.split_once("/src/limits")) else {
            continue;
        };
        for (number, line) in (1..).zip(file.text.lines()) {
            if let Some(name) = stated(line) {
                limits.insert((package, name), (file, number));
            }
        }
    }
    let sources = files.iter().filter(|file| file.has_extension("rs"));
    let tests = sources.flat_map(|file| file.text.lines().filter_map(function)).collect();
    let (rows, mut findings) = rows(page, &tests);
    for (limit, (file, line)) in &limits {
        if !rows.contains_key(limit) {
            let rule = format!("{} has no row in {PAGE}", limit.1);
            findings.push(Finding::new(&file.path, *line, rule));
        }
    }
    for ((package, name), line) in rows {
        if !limits.contains_key(&(package, name)) {
            let rule = format!("{package} has no limit {name}");
            findings.push(Finding::new(PAGE, line, rule));
        }
    }
    findings
}

/// Returns the name of a limit that is declared in a line. Durations are not limits.
fn stated(line: &str) -> Option<&str> {
    let line = line.strip_prefix("pub ").or_else(|| line.strip_prefix("pub(crate) "))?;
    let (name, kind) = line.strip_prefix("const ")?.split_once(':')?;
    (name.ends_with("_MAX") && !kind.trim_start().starts_with("Duration")).then_some(name)
}

/// Returns the name of a function that is declared in a line.
fn function(line: &str) -> Option<&str> {
    let line = line.trim_start();
    let line = line.strip_prefix("async ").unwrap_or(line);
    line.strip_prefix("fn ")?.split('(').next()
}

/// Returns the limits in the page's tables with their lines. Each heading is a crate. The first
/// cell of a row contains limits, the last one tests.
fn rows<'a>(page: &'a File, tests: &BTreeSet<&str>) -> (BTreeMap<Limit<'a>, usize>, Vec<Finding>) {
    let (mut rows, mut findings) = (BTreeMap::new(), Vec::new());
    let mut package = "";
    for (number, line) in (1..).zip(page.text.lines()) {
        if let Some(heading) = line.strip_prefix("## ") {
            package = heading;
        }
        let Some(row) = line.strip_prefix("| ").filter(|row| row.starts_with('`')) else {
            continue;
        };
        let row = row.trim_end().trim_end_matches('|');
        let (Some(first), Some(last)) = (row.split('|').next(), row.rsplit('|').next()) else {
            continue;
        };
        let named = |cell: &'a str| cell.split('`').skip(1).step_by(2);
        // The table above the first heading has tests in its first cell.
        let tests_cell = if package.is_empty() { first } else { last };
        if !package.is_empty() {
            rows.extend(named(first).map(|name| ((package, name), number)));
            if named(last).next().is_none() && !last.trim().starts_with(TUNING) {
                let rule = format!("a limit without a test that is not called {TUNING:?}");
                findings.push(Finding::new(PAGE, number, rule));
            }
        }
        for test in named(tests_cell).filter(|test| !tests.contains(test)) {
            findings.push(Finding::new(PAGE, number, format!("there is no test {test}")));
        }
    }
    (rows, findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(limits: &str, page: &str) -> Vec<String> {
        let file = |path: &str, text: &str| File { path: path.into(), text: text.into() };
        let files = [
            file("crates/duramen-a/src/limits.rs", limits),
            file("crates/duramen-a/src/tests.rs", "    async fn it_is_full() {}\n"),
            file(PAGE, page),
        ];
        check(&files).iter().map(ToString::to_string).collect()
    }

    const LIMITS: &str = "pub const A_MAX: usize = 1;\npub(crate) const B_MAX: u64 = 2;\n\
                          pub const C: u64 = 3;\n\
                          pub const WAIT_MAX: Duration = Duration::ZERO;\n";

    #[test]
    fn every_limit_has_a_row_and_every_row_a_limit_and_a_test() {
        let page =
            "## duramen-a\n| limit | tests |\n| `A_MAX` | `it_is_full` |\n| `B_MAX` | tuning |\n";
        assert_eq!(found(LIMITS, page), [""; 0]);
        let both = "| `it_is_full` | A |\n## duramen-a\n| `A_MAX`, `B_MAX` | a note | `it_is_full`, `it_is_full` |\n";
        assert_eq!(found(LIMITS, both), [""; 0]);
        let missing = "## duramen-a\n| `A_MAX` | `it_is_full` |\n";
        assert_eq!(
            found(LIMITS, missing),
            [
                "crates/duramen-a/src/limits.rs:2: B_MAX has no row in docs/internals/tested-limits.md"
            ]
        );
        let wrong = "## duramen-a\n| `A_MAX`, `C` | `gone` |\n| `B_MAX` | later |\n";
        assert_eq!(
            found(LIMITS, wrong),
            [
                "docs/internals/tested-limits.md:2: there is no test gone",
                "docs/internals/tested-limits.md:3: a limit without a test that is not called \"tuning\"",
                "docs/internals/tested-limits.md:2: duramen-a has no limit C",
            ]
        );
    }

    #[test]
    fn limits_in_submodules_need_rows() {
        let files = [("crates/duramen-a/src/limits/b.rs", LIMITS), (PAGE, "")];
        let files = files.map(|(path, text)| File { path: path.into(), text: text.into() });
        assert_eq!(check(&files).len(), 2);
    }
}
