//! Rules for packages: layers, forbidden dependencies and shared lints.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{File, Finding};

/// Packages below this layer must not use an async runtime, except for [`RUNTIME_PACKAGES`].
const RUNTIME_LAYER: u64 = 3;

/// The packages that provide the runtime and the transport to the others.
const RUNTIME_PACKAGES: [&str; 2] = ["duramen-env", "duramen-net"];

/// Packages that may use the Raft library: its adapter and the tests.
const RAFT_PACKAGES: [&str; 2] = ["duramen-raft", "duramen-tests"];

/// Packages that indicate a C build, a code generator or a part of a server.
const NOT_IN_SDK: [&str; 7] =
    ["axum", "cc", "httpdate", "memmap2", "metrics", "prost-build", "protox"];

/// Checks the SDK's default dependencies. `tree` has a line for each, which starts with its name.
pub(super) fn check_sdk(tree: &str) -> impl Iterator<Item = Finding> {
    NOT_IN_SDK
        .into_iter()
        .filter(|name| tree.lines().any(|line| line.split(' ').next() == Some(name)))
        .map(|name| Finding::new("duramen-client", 0, format!("cannot need {name} by default")))
}

/// Checks the layers and the dependencies of all packages.
pub(super) fn check(metadata: &Value) -> Vec<Finding> {
    let layers = layers(metadata);
    let mut findings = Vec::new();
    for package in array(&metadata["packages"]) {
        let name = text(&package["name"]);
        let Some(layer) = layers.get(name) else {
            findings.push(Finding::new(name, 0, "not in [workspace.metadata.layers]"));
            continue;
        };
        for dependency in array(&package["dependencies"]) {
            // Dev-dependencies may cross layers.
            if dependency["kind"] == "dev" {
                continue;
            }
            findings.extend(check_edge(&layers, (name, *layer), text(&dependency["name"])));
            findings.extend(check_log_level(name, dependency));
        }
    }
    findings
}

/// Checks that only the command removes log levels at compile time. Cargo unifies features, so a
/// library would also remove them from the application that uses it.
fn check_log_level(name: &str, dependency: &Value) -> Option<Finding> {
    let limits = array(&dependency["features"]).any(|feature| text(feature).contains("max_level_"));
    (limits && name != "duramen")
        .then(|| Finding::new(name, 0, "only the command may set a maximum log level"))
}

fn check_edge(
    layers: &BTreeMap<&str, u64>,
    (name, layer): (&str, u64),
    dependency: &str,
) -> Option<Finding> {
    let rule = match layers.get(dependency) {
        Some(below) if *below >= layer => {
            format!("in layer {layer} cannot depend on {dependency} in layer {below}")
        }
        None if dependency.starts_with("tokio")
            && layer < RUNTIME_LAYER
            && !RUNTIME_PACKAGES.contains(&name) =>
        {
            format!(
                "in layer {layer} cannot depend on {dependency}: layers below {RUNTIME_LAYER} have no runtime"
            )
        }
        None if dependency.starts_with("openraft") && !RAFT_PACKAGES.contains(&name) => {
            format!("cannot depend on {dependency}: only duramen-raft may use it")
        }
        _ => return None,
    };
    Some(Finding::new(name, 0, rule))
}

fn layers(metadata: &Value) -> BTreeMap<&str, u64> {
    let table = metadata["metadata"]["layers"].as_object();
    let entries = table.into_iter().flatten();
    entries.filter_map(|(name, layer)| Some((name.as_str(), layer.as_u64()?))).collect()
}

/// Checks that a package uses the workspace's lints.
pub(super) fn check_manifest(file: &File) -> Option<Finding> {
    let is_package = file.path.ends_with("Cargo.toml")
        && file.text.lines().any(|line| line.trim() == "[package]");
    // A package outside the workspace cannot inherit lints.
    let stands_alone = file.text.lines().any(|line| line.trim() == "[workspace]");
    let takes = file.text.replace([' ', '\r'], "").contains("[lints]\nworkspace=true\n");
    (is_package && !stands_alone && !takes)
        .then(|| Finding::new(&file.path, 0, "needs [lints] workspace = true"))
}

/// Checks that a package with examples in its documentation runs them. The others switch this off,
/// because looking for examples takes seconds.
pub(super) fn check_examples(manifest: &File, files: &[File]) -> Option<Finding> {
    let dir = manifest.path.strip_suffix("Cargo.toml")?;
    manifest.text.lines().find(|line| *line == "doctest = false")?;
    let has_example = |file: &&File| {
        let comments = file.text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
        let fences = comments.filter_map(|line| line.split_once("```"));
        // Every second fence closes a block.
        fences.step_by(2).any(|(_, language)| language != "text")
    };
    let sources = files.iter().filter(|file| file.path.starts_with(&format!("{dir}src/")));
    let found = sources.filter(|file| file.has_extension("rs")).find(has_example)?;
    Some(Finding::new(&found.path, 0, "has an example, but its package has doctest = false"))
}

/// Checks that `cargo test` reuses what `cargo run` has built, given their crates with features.
pub(super) fn check_features(of_run: &str, of_test: &str) -> Vec<Finding> {
    let crates = of_run.lines().filter(|line| !line.ends_with("(*)"));
    let rule =
        "a dev-dependency adds features, so it is built twice; also add them in tests/Cargo.toml";
    crates.filter(|line| !of_test.contains(line)).map(|line| Finding::new(line, 0, rule)).collect()
}

/// Checks that releases have overflow checks. Without them, wrapped numbers would be used as data.
pub(super) fn check_profile(file: &File) -> Option<Finding> {
    let line = |line: &str| line.replace([' ', '\r'], "");
    if let Some(place) = file.text.lines().position(|text| line(text) == "overflow-checks=false") {
        return Some(Finding::new(&file.path, place + 1, "overflow checks must stay enabled"));
    }
    let mut section = String::new();
    let is_on = file.text.lines().any(|text| {
        if text.starts_with('[') {
            section = text.trim().to_owned();
        }
        section == "[profile.release]" && line(text) == "overflow-checks=true"
    });
    (file.path == "Cargo.toml" && !is_on)
        .then(|| Finding::new(&file.path, 0, "needs overflow-checks = true in [profile.release]"))
}

fn array(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn feature_that_only_tests_enable_is_reported() {
        let of_run = "a v1[std]\na v1[std] (*)\n";
        assert_eq!(check_features(of_run, "a v1[std]\nb v1[]\n").len(), 0);
        assert_eq!(check_features(of_run, "a v1[std,test]\n").len(), 1);
    }

    /// Returns the findings for packages with these dependencies.
    fn broken(packages: &[(&str, &[&str])]) -> Vec<String> {
        let dependency = |name: &&str| match name.strip_suffix(" (dev)") {
            Some(name) => json!({ "name": name, "kind": "dev" }),
            None => json!({ "name": name, "kind": null }),
        };
        let package = |(name, dependencies): &(&str, &[&str])| {
            let dependencies: Vec<Value> = dependencies.iter().map(dependency).collect();
            json!({ "name": name, "dependencies": dependencies })
        };
        let layers = json!({
            "duramen-types": 0, "duramen-env": 1, "duramen-record": 1, "duramen-log": 2,
            "duramen-raft": 3, "duramen-broker": 4,
        });
        let packages: Vec<Value> = packages.iter().map(package).collect();
        let metadata = json!({ "packages": packages, "metadata": { "layers": layers } });
        check(&metadata).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn example_is_found_in_a_package_that_runs_none() {
        let file = |path: &str, text: &str| File { path: path.into(), text: text.into() };
        let source = |language| [file("a/src/lib.rs", &format!("/// ```{language}\n/// ```\n"))];
        let manifest = file("a/Cargo.toml", "[lib]\ndoctest = false\n");
        assert!(check_examples(&manifest, &source("")).is_some());
        assert!(check_examples(&manifest, &source("text")).is_none());
        assert!(check_examples(&file("a/Cargo.toml", ""), &source("")).is_none());
    }

    #[test]
    fn packages_depend_only_on_lower_layers() {
        assert!(broken(&[("duramen-log", &["duramen-types", "duramen-env", "bytes"])]).is_empty());
        assert_eq!(
            broken(&[("duramen-record", &["duramen-env"])]),
            ["duramen-record: in layer 1 cannot depend on duramen-env in layer 1"]
        );
        assert_eq!(broken(&[("duramen-log", &["duramen-broker"])]).len(), 1);
        assert!(broken(&[("duramen-log", &["duramen-broker (dev)"])]).is_empty());
    }

    #[test]
    fn every_package_has_a_layer() {
        assert_eq!(broken(&[("new", &[])]), ["new: not in [workspace.metadata.layers]"]);
    }

    #[test]
    fn lower_layers_must_not_use_a_runtime() {
        assert_eq!(broken(&[("duramen-log", &["tokio"])]).len(), 1);
        assert_eq!(broken(&[("duramen-record", &["tokio-util"])]).len(), 1);
        assert!(broken(&[("duramen-env", &["tokio"]), ("duramen-raft", &["tokio"])]).is_empty());
    }

    #[test]
    fn only_one_package_may_use_the_raft_library() {
        assert!(broken(&[("duramen-raft", &["openraft"])]).is_empty());
        assert_eq!(broken(&[("duramen-broker", &["openraft"])]).len(), 1);
    }

    #[test]
    fn packages_must_use_the_workspace_lints() {
        let manifest = |text: &str| {
            check_manifest(&File { path: "crates/a/Cargo.toml".into(), text: text.into() })
        };
        assert!(manifest("[package]\nname = \"a\"\n").is_some());
        assert!(manifest("[package]\nname = \"a\"\n\n[lints]\nworkspace = true\n").is_none());
        assert!(manifest("[workspace]\nmembers = []\n").is_none());
    }

    #[test]
    fn releases_must_check_for_overflow() {
        let broken = |text: &str| {
            check_profile(&File { path: "Cargo.toml".into(), text: text.into() })
                .map(|finding| finding.to_string())
        };
        assert_eq!(broken("[profile.release]\noverflow-checks = true\n"), None);
        for missing in ["", "[profile.release]\n[profile.dev]\noverflow-checks = true\n"] {
            let needs = "Cargo.toml: needs overflow-checks = true in [profile.release]";
            assert_eq!(broken(missing).as_deref(), Some(needs));
        }
        let off = "[profile.release]\noverflow-checks = true\n[profile.release.package.a]\n\
                   overflow-checks = false\n";
        assert_eq!(broken(off).as_deref(), Some("Cargo.toml:4: overflow checks must stay enabled"));
    }

    #[test]
    fn library_must_not_limit_the_log_level() {
        let tracing = json!({ "name": "tracing", "features": ["release_max_level_info"] });
        for (name, findings) in [("duramen-client", 1), ("duramen", 0)] {
            let packages = json!([{ "name": name, "dependencies": [tracing] }]);
            let metadata = json!({ "packages": packages, "metadata": { "layers": { name: 3 } } });
            assert_eq!(check(&metadata).len(), findings, "{name}");
        }
    }
}
