//! The rule for addresses: Duramen is not published, so a stranger could take any public name that
//! a file presents as ours.

use super::{File, Finding};

const NAME: &str = "duramen";

/// Hosts of repositories, images, packages and their documentation.
const HOSTS: [&str; 11] = [
    "crates.io",
    "docker.com",
    "docker.io",
    "docs.rs",
    "ghcr.io",
    "github.com",
    "githubusercontent.com",
    "gitlab.com",
    "npmjs.com",
    "pypi.org",
    "quay.io",
];

const DOMAINS: [&str; 6] = ["com", "dev", "github.io", "io", "net", "org"];

/// These look up a bare name in a public registry.
const INSTALLERS: [&str; 11] = [
    "apt install ",
    "apt-get install ",
    "brew install ",
    "cargo add ",
    "cargo install ",
    "docker pull ",
    "image: ",
    "npm install ",
    "pip install ",
    "pipx install ",
    "uv add ",
];

pub(super) fn check(file: &File) -> Vec<Finding> {
    let rule = "Duramen is not published: name the checkout, or the reader's own URL";
    let lines = (1..).zip(file.text.lines()).filter(|(_, line)| line.contains(NAME));
    lines
        .filter(|(_, line)| has_public_address(line) || installs_by_name(line))
        .map(|(number, _)| Finding::new(&file.path, number, rule))
        .collect()
}

fn has_public_address(line: &str) -> bool {
    let is_hosted = |word: &str| word.contains(NAME) && HOSTS.iter().any(|it| word.contains(it));
    let is_domain = |host: &str| DOMAINS.iter().any(|it| host.ends_with(&format!("{NAME}.{it}")));
    let mut hosts = line.split(|it: char| !it.is_alphanumeric() && it != '.' && it != '_');
    line.split([' ', '(', '"']).any(is_hosted) || hosts.any(is_domain)
}

fn installs_by_name(line: &str) -> bool {
    INSTALLERS.iter().filter_map(|it| line.split_once(it)).any(|(_, rest)| {
        let command = rest.split(['`', '#', '&', ';']).next().unwrap_or_default();
        let has_source = command.contains("--path") || command.contains("--git");
        !has_source && command.split([' ', '"', '\'']).any(|word| word.starts_with(NAME))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_names_are_not_presented_as_ours() {
        for (text, findings) in [
            ("cargo install --git https://github.com/US/US US", 1),
            ("repository: ghcr.io/US/server", 1),
            ("[manual](https://docs.US.io/start)", 1),
            ("pip install --upgrade 'US-client'", 1),
            ("image: US:0.1.0", 1),
            ("image: localhost/US:0.1.0", 0),
            ("cargo install --git $REPOSITORY US", 0),
            ("pip install ./crates/US-python", 0),
            ("`cargo install cargo-deny`, and then US dev", 0),
            ("US.example.com, US.command and github.com/other/tool", 0),
        ] {
            let file = File { path: "README.md".into(), text: text.replace("US", NAME) };
            assert_eq!(check(&file).len(), findings, "{text}");
        }
    }
}
