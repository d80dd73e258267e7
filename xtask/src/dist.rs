//! `cargo xtask dist`: builds the static program and its packages.

use std::env::var_os;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{cargo_command, given_program, succeeds, target_dir};

const TARGET: &str = "x86_64-unknown-linux-gnu";

/// The time that C compilers write into the program: the start of the year 2000.
const BUILD_TIME: &str = "946684800";

/// Merges equal functions, and puts similar ones side by side, where they compress well.
const SMALL_LINK: &str = "-Clink-arg=-Wl,--icf=all,--bp-compression-sort=both";

/// Writes the packages to `target/dist`. Returns whether it succeeded.
pub(crate) fn run(root: &Path) -> bool {
    let Some(program) = given_program().or_else(|| build(root)) else { return false };
    let mut package = Command::new(root.join("deploy/packages/build.py"));
    package.arg(program).arg(root.join("target/dist"));
    succeeds(&mut package)
}

/// Builds a program with LTO that needs no libraries and contains no paths of this machine.
pub(crate) fn build(root: &Path) -> Option<PathBuf> {
    let default_home = std::env::home_dir().unwrap_or_default().join(".cargo");
    let cargo_home = var_os("CARGO_HOME").map_or(default_home, PathBuf::from);
    let dependencies = format!("{}=/cargo", cargo_home.display());
    // These flags replace those of .cargo/config.toml.
    let flags = [
        "-Ctarget-feature=+crt-static",
        &format!("--remap-path-prefix={}=/duramen", root.display()),
        &format!("--remap-path-prefix={dependencies}"),
    ];
    let mut build = cargo_command(root);
    build
        .args(["rustc", "--locked", "--release", "--target", TARGET])
        .args(["--config", ".config/dist.toml"])
        .args(["--package", "duramen", "--bin", "duramen"])
        .args(["--", SMALL_LINK])
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
        .env("CFLAGS", format!("-ffile-prefix-map={dependencies}"))
        .env("SOURCE_DATE_EPOCH", BUILD_TIME);
    succeeds(&mut build).then(|| target_dir(root).join(TARGET).join("release/duramen"))
}
