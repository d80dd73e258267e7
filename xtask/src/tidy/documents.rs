//! The rule for documents: each link leads to an existing file and heading.

use std::path::{Component, Path, PathBuf};

use super::{File, Finding};

/// Checks a Markdown file. `exists` returns whether a path relative to the workspace exists.
pub(super) fn check(file: &File, all: &[File], exists: impl Fn(&Path) -> bool) -> Vec<Finding> {
    let own = Path::new(&file.path);
    let leads = |link: &str| {
        let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
        let path = match target {
            "" => Some(own.to_owned()),
            target => resolve(own.parent().unwrap_or(own), target),
        };
        let Some(path) = path.filter(|path| exists(path)) else { return false };
        let page = all.iter().find(|page| page.has_extension("md") && path == *page.path);
        anchor.is_empty() || page.is_none_or(|page| anchors(page).iter().any(|it| it == anchor))
    };
    let mut findings = Vec::new();
    for (number, line) in prose(file) {
        for link in links(line).filter(|link| !leads(link)) {
            findings.push(Finding::new(&file.path, number, format!("broken link to {link:?}")));
        }
    }
    findings
}

/// Returns the lines outside blocks of code, with their numbers.
fn prose(file: &File) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(file.text.lines()).filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// Returns the anchors that GitHub gives the headings of a page. A repeated one gets a number.
fn anchors(page: &File) -> Vec<String> {
    let (mut plain, mut anchors) = (Vec::new(), Vec::new());
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let anchor = title.replace(|it: char| !it.is_alphanumeric() && !"-_".contains(it), "");
        anchors.push(match plain.iter().filter(|earlier| **earlier == anchor).count() {
            0 => anchor.clone(),
            count => format!("{anchor}-{count}"),
        });
        plain.push(anchor);
    }
    anchors
}

/// Returns the relative targets of all links `[…](target)` and `[…](target "title")` in a line.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
}

/// Converts a link's target to a path relative to the workspace. Returns `None` if it is outside.
fn resolve(dir: &Path, target: &str) -> Option<PathBuf> {
    let from = match target.strip_prefix('/') {
        Some(absolute) => PathBuf::from(absolute),
        None => dir.join(target),
    };
    let mut path = PathBuf::new();
    for component in from.components() {
        match component {
            Component::ParentDir => {
                if !path.pop() {
                    return None;
                }
            }
            Component::Normal(name) => path.push(name),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(path: &str, text: &str) -> Vec<String> {
        let page = "# A\n## Part\n## `--dry-run`, and more\n## Part\n```\n# code\n```\n";
        let files = [(path, text), ("docs/a.md", page), ("README.md", "")];
        let files = files.map(|(path, text)| File { path: path.into(), text: text.into() });
        let exists = |path: &Path| path == "docs" || files.iter().any(|it| *path == *it.path);
        check(&files[0], &files, exists).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn broken_relative_links_are_reported() {
        assert!(broken("docs/b.md", "[a](a.md#part) and [up](../README.md) [/](/docs)").is_empty());
        assert!(broken("b.md", "[x](https://example.org/a#b)").is_empty());
        assert_eq!(
            broken("docs/b.md", "see\n[a](gone.md)\n"),
            ["docs/b.md:2: broken link to \"gone.md\""]
        );
        assert_eq!(broken("b.md", "[out](../elsewhere.md)").len(), 1);
        assert_eq!(broken("b.md", "[a](docs/a.md \"title\") [b](no)").len(), 1);
        assert!(broken("b.md", "```\n[a](gone.md)\n```\n").is_empty());
    }

    #[test]
    fn links_to_missing_headings_are_reported() {
        for anchor in ["a", "part", "part-1", "--dry-run-and-more"] {
            assert!(broken("b.md", &format!("[a](docs/a.md#{anchor})")).is_empty(), "{anchor}");
        }
        for anchor in ["gone", "Part", "part-2", "code"] {
            assert_eq!(broken("b.md", &format!("[a](docs/a.md#{anchor})")).len(), 1, "{anchor}");
        }
        assert_eq!(broken("b.md", "# Here\n[a](#here) [b](#part)").len(), 1);
    }
}
