//! Rejects circles of imports between the top-level modules of a crate.
//!
//! A folder and the file of the same name are one module, whose files may import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

/// The sources that are checked.
const ROOTS: [&str; 7] = [
    "crates/duramen-broker/src/",
    "crates/duramen-node/src/",
    "crates/duramen-amqp/src/",
    "crates/duramen-azure/src/",
    "crates/duramen-pubsub/src/",
    "crates/duramen-servicebus/src/",
    "crates/duramen-sqs/src/",
];

/// For each module, the modules that it imports, each with the first file that does so.
type Imports<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    ROOTS.iter().flat_map(|root| check_crate(root, files)).collect()
}

fn check_crate(root: &str, files: &[File]) -> Vec<Finding> {
    let sources = files.iter().filter_map(|file| {
        let path = file.path.strip_prefix(root)?.strip_suffix(".rs")?;
        let module = path.split('/').next().filter(|module| *module != "lib")?;
        Some((module, path.split('/').count(), file))
    });
    let mut imports: Imports<'_> = sources.clone().map(|it| (it.0, BTreeMap::new())).collect();
    let mut findings = Vec::new();
    for (module, depth, file) in sources {
        for name in names_at_root(&file.text, depth) {
            match imports.get_key_value(name.as_str()) {
                Some((&other, _)) if other != module => {
                    imports.entry(module).or_default().entry(other).or_insert(&file.path);
                }
                Some(_) => {}
                // A name that the crate exports would hide its module.
                None => findings.push(Finding::new(
                    &file.path,
                    0,
                    format!("import {name} from its module, not from the crate's root"),
                )),
            }
        }
    }
    for (module, others) in &imports {
        for (other, path) in others.iter().filter(|(other, _)| reaches(&imports, other, module)) {
            let rule = format!("{module} imports {other}, whose imports lead back to {module}");
            findings.push(Finding::new(path, 0, rule));
        }
    }
    findings
}

fn reaches(imports: &Imports<'_>, from: &str, to: &str) -> bool {
    let (mut seen, mut waiting) = (BTreeSet::new(), vec![from]);
    while let Some(module) = waiting.pop() {
        if seen.insert(module) {
            waiting.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys));
        }
    }
    seen.contains(to)
}

/// Returns the first names of the paths that start at the crate's root, in a file that is `depth`
/// modules below it. Comments and the tests at the end of the file do not count.
fn names_at_root(text: &str, depth: usize) -> BTreeSet<String> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let code: String =
        text.split_inclusive('\n').filter(|it| !it.trim().starts_with("//")).collect();
    let mut names = BTreeSet::new();
    for root in ["crate::", &"super::".repeat(depth)] {
        for (at, _) in code.match_indices(root) {
            if !code[..at].ends_with(is_in_name) {
                names.extend(first_names(&code[at + root.len()..]));
            }
        }
    }
    names
}

/// Returns the first name of a path, or those of all paths in braces.
fn first_names(path: &str) -> Vec<String> {
    let name = |path: &str| path.trim_start().chars().take_while(|it| is_in_name(*it)).collect();
    let Some(list) = path.strip_prefix('{') else { return vec![name(path)] };
    let (mut names, mut depth): (Vec<String>, usize) = (vec![name(list)], 0);
    for (at, character) in list.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(name(&list[at + 1..])),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(name, text): &(&str, &str)| File {
            path: format!("{}{name}.rs", ROOTS[0]),
            text: (*text).into(),
        };
        let findings = check(&files.iter().map(file).collect::<Vec<_>>());
        findings.into_iter().map(|it| it.place.replace(ROOTS[0], "")).collect()
    }

    #[test]
    fn circle_between_folders_is_found_however_it_is_written() {
        for back in [
            "use crate::a::A;",
            "use crate::{\n    d::{X, Y},\n    a,\n};",
            "fn f() { crate::a::f() }",
            "use super::super::a::A;",
        ] {
            let (a, b) = (("a/x", "use crate::b::B;"), ("b", "use super::c::C;"));
            assert_eq!(rejected(&[a, b, ("c/y", back), ("d", "")]), ["a/x.rs", "b.rs", "c/y.rs"]);
        }
    }

    #[test]
    fn circles_in_one_folder_in_comments_and_in_tests_are_allowed() {
        let tests = "/// See [`crate::a`].\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}";
        let files = [("a", "use crate::{a::x, b};"), ("a/x", "use super::A;"), ("b", tests)];
        assert_eq!(rejected(&files), [""; 0]);
    }

    #[test]
    fn import_from_the_root_cannot_hide_a_circle() {
        assert_eq!(rejected(&[("a", "use crate::b;"), ("b", "use crate::A;")]), ["b.rs"]);
    }
}
