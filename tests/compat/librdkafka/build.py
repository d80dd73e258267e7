"""Fetches librdkafka and the crate rdkafka with cargo, and builds their tests."""

import json
import os
import shutil
import subprocess
from pathlib import Path

HOME = Path(__file__).resolve().parents[3] / "target/compat/librdkafka"
C, RUST = HOME / "c", HOME / "rust"
LIBRARIES = f"{C}/src:{C}/src-cpp"

MANIFEST = """
[package]
name = "fetch"
edition = "2024"

[lib]
path = "unused.rs"

[workspace]

[dependencies]
# From 0.40 on, its tests start their own Kafka in a container.
rdkafka = "=0.39.0"
rdkafka-sys = "=4.11.1"
"""


def output_of(directory, *command, **variables):
    env = {**os.environ, **variables}
    return subprocess.check_output(command, cwd=directory, env=env, text=True)


def fetch(crate):
    """Returns the directory with the sources of a crate."""
    package = HOME / "fetch"
    package.mkdir(parents=True, exist_ok=True)
    (package / "Cargo.toml").write_text(MANIFEST)
    metadata = json.loads(output_of(package, "cargo", "metadata", "--format-version=1"))
    [found] = [it for it in metadata["packages"] if it["name"] == crate]
    return Path(found["manifest_path"]).parent


def librdkafka():
    """Builds the library and its test runner, without optimization because that is much faster."""
    if (C / "tests/test-runner").exists():
        return
    shutil.copytree(fetch("rdkafka-sys") / "librdkafka", C, dirs_exist_ok=True)
    disabled = ["gssapi", "curl", "optimization", "debug-symbols"]
    output_of(C, "./configure", *[f"--disable-{it}" for it in disabled])
    output_of(C, "make", f"-j{os.cpu_count()}", "libs")
    output_of(C / "tests", "make", f"-j{os.cpu_count()}", "build")


def rdkafka():
    """Builds the crate's tests with the library above. Returns their programs."""
    if not RUST.exists():
        shutil.copytree(fetch("rdkafka"), RUST)
        with open(RUST / "Cargo.toml", "a") as manifest:
            manifest.write("\n[workspace]\n")
    output = output_of(
        RUST,
        *["cargo", "test", "--quiet", "--no-run", "--test=*", "--features=dynamic-linking"],
        "--message-format=json-render-diagnostics",
        CARGO_PROFILE_DEV_DEBUG="false",
        PKG_CONFIG_PATH=f"{C}/src",
        RUSTFLAGS=f"--cap-lints=allow -L{C}/src",
    )
    messages = [json.loads(line) for line in output.splitlines()]
    return sorted(it["executable"] for it in messages if it.get("executable"))
