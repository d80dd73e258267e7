//! Parses the values of options, and says on stderr how an unusual one was understood.

use std::path::{Path, PathBuf};
use std::time::Duration;

use duramen_report::numbers::count;
use duramen_types::time::TimeSpec;
use duramen_types::{describe_duration, explain_duration, parse_duration, parse_size};

use crate::output;

/// Parses a point in time.
pub fn time(text: &str) -> Result<TimeSpec, String> {
    let (time, note) = TimeSpec::parse(text)?;
    note.inspect(|it| output::note(it));
    Ok(time)
}

/// Parses a duration with a unit.
pub fn duration(text: &str) -> Result<Duration, String> {
    explain_duration(text).inspect(|it| output::note(it));
    parse_duration(text)
}

/// Parses a positive duration, whose unit is seconds by default.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let length = text.parse().map(Duration::from_secs).or_else(|_| duration(text))?;
    if length.is_zero() {
        return Err("must be positive".to_owned());
    }
    // More than a century means never, and could overflow a deadline.
    Ok(length.min(Duration::from_secs(u32::MAX.into())))
}

/// Parses a size.
pub fn size<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    parse_size(text)?.try_into().map_err(|_| "is too large")
}

/// Echoes a duration in a setting, where a bare number means milliseconds.
pub fn echo_duration(key: &str, text: &str) {
    let bare = text
        .parse()
        .ok()
        .map(|millis| format!("{text:?} is {}", describe_duration(Duration::from_millis(millis))));
    bare.or_else(|| explain_duration(text)).inspect(|it| output::note(&format!("{key}: {it}")));
}

/// Echoes a size in a setting, unless its unit says whether it is binary.
pub fn echo_size(key: &str, text: &str) {
    if let Ok(bytes) = parse_size(text)
        && !text.ends_with(['B', 'b', 'i'])
    {
        output::note(&format!("{key}: {text:?} is {}", count(bytes, "byte")));
    }
}

/// Expands `~` and `$HOME` at the start of a path that no shell has read. An existing path stays as it
/// is, because it may have a node's data.
pub fn expand_home(path: PathBuf) -> Result<PathBuf, String> {
    if path.as_os_str().is_empty() {
        return Err("is empty".to_owned());
    }
    if path.exists() || !path.to_string_lossy().starts_with(['~', '$']) {
        return Ok(path);
    }
    let rest = ["~", "$HOME", "${HOME}"].iter().find_map(|it| path.strip_prefix(it).ok());
    let home = std::env::var_os("HOME").filter(|it| !it.is_empty());
    let unknown =
        || format!("is {}, which cannot be expanded: write the full path", path.display());
    home.zip(rest).map(|(home, rest)| Path::new(&home).join(rest)).ok_or_else(unknown)
}
