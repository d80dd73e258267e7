//! Determines how much memory the process has, and the node's budget.

use std::fs::read_to_string;
use std::path::Path;

use duramen_broker::MemoryBudget;
use duramen_command::error::CliError;

use super::options::Options;

impl Options {
    /// Checks `memory`, or derives it from a limit so that the node can exceed it by a fifth.
    pub(super) fn with_memory(self, limit: Option<usize>) -> Result<Self, CliError> {
        if self.memory.is_some_and(|bytes| bytes < MemoryBudget::BYTES_MIN) {
            let least = MemoryBudget::BYTES_MIN >> 20;
            return Err(CliError::Usage(format!("--memory must be at least {least}MiB")));
        }
        Ok(Self { memory: self.memory.or(limit.map(|bytes| bytes / 6 * 5)), ..self })
    }

    pub(super) fn budget(&self) -> MemoryBudget {
        self.memory.map(MemoryBudget::new).unwrap_or_default()
    }
}

/// Returns the machine's memory, or the limit of the control group if that is lower.
pub(super) fn limit() -> Option<usize> {
    let machine = read_to_string("/proc/meminfo").unwrap_or_default();
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    let of_groups = groups.lines().filter_map(|line| group_limit(root, line));
    of_groups.chain(field_bytes(&machine, "MemTotal:")).min()
}

/// Returns the memory of the process that the system cannot reclaim.
pub(super) fn used() -> Option<usize> {
    let status = read_to_string("/proc/self/status").ok()?;
    Some(field_bytes(&status, "RssAnon:")? + field_bytes(&status, "VmPTE:").unwrap_or(0))
}

/// Finds a line such as `MemTotal: 1024 kB`.
fn field_bytes(text: &str, name: &str) -> Option<usize> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse::<usize>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of the group in a line of `/proc/self/cgroup`, and of its parents.
/// In a container, the group may be mounted as the root.
fn group_limit(root: &Path, line: &str) -> Option<usize> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, own) = rest.split_once(":/")?;
    let name = if controllers.is_empty() {
        "memory.max"
    } else if controllers.split(',').any(|it| it == "memory") {
        "memory.limit_in_bytes"
    } else {
        return None;
    };
    let files = Path::new(own).ancestors().map(|it| root.join(controllers).join(it).join(name));
    files.filter_map(|file| read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_a_group_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("memory.max", "900\n"),
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "800\n"),
            ("memory/a/memory.limit_in_bytes", "400\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        for (line, limit) in [
            ("0::/a/b", Some(500)),
            ("0::/", Some(900)),
            ("4:memory:/a", Some(400)),
            ("4:memory:/docker/1f", Some(800)),
            ("1:cpu:/a", None),
            ("", None),
        ] {
            assert_eq!(group_limit(root.path(), line), limit, "{line}");
        }
    }

    #[test]
    fn budget_follows_the_option_or_else_the_limit() {
        let mebibytes = |file, limit: usize| {
            let options = Options::from_toml(file).unwrap().with_memory(Some(limit << 20));
            options.ok().map(|it| it.budget().bytes() >> 20)
        };
        assert_eq!(mebibytes("", 1_200), Some(1_000));
        assert_eq!(mebibytes("", 128), Some(512));
        assert_eq!(mebibytes("memory = '600MiB'", 1_200), Some(600));
        assert_eq!(mebibytes("memory = '511MiB'", 1_200), None);
    }
}
