"""Rejects changes that break programs written against a released Rust SDK.

The compiler decides: generated/released.rs uses each released item, and must still compile.
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAM = HERE / "generated/released.rs"
FEATURES = HERE / "generated/features.txt"
# Never enabled in a release.
INTERNAL_FEATURE = "fuzz"


def public_features(root: Path) -> dict[str, list[str]]:
    manifest = tomllib.loads((root / "crates/duramen-client/Cargo.toml").read_text())
    return {name: enabled for name, enabled in manifest["features"].items() if name != INTERNAL_FEATURE}


def feature_lines(root: Path) -> set[str]:
    """Returns a line for each feature, and for each feature that it enables."""
    lines = set()
    for name, enabled in public_features(root).items():
        lines.add(name)
        lines.update(f"{name} enables {other}" for other in enabled if not other.startswith("dep:"))
    return lines


def libraries(root: Path, features: list[str]) -> tuple[dict[str, Path], set[Path]]:
    """Checks the SDK alone, so that it lacks the server's features. Returns each crate's metadata file, and the directories of all outputs."""
    command = "cargo check --quiet --locked --profile=tool -p duramen-client --no-default-features --message-format=json-render-diagnostics"
    output = subprocess.check_output([*command.split(), "--features", ",".join(features)], cwd=root)
    found: dict[str, Path] = {}
    directories: set[Path] = set()
    for message in map(json.loads, output.splitlines()):
        for file in message.get("filenames", []):
            directories.add(Path(file).parent)
            if file.endswith(".rmeta"):
                found[message["target"]["name"]] = Path(file)
    return found, directories


def compiles(root: Path, program: Path, features: list[str]) -> bool:
    crates, directories = libraries(root, features)
    command = ["rustc", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--allow=warnings", str(program)]
    command.extend(f"-Ldependency={directory}" for directory in directories)
    command.extend(f"--extern={name}={file}" for name, file in crates.items())
    with tempfile.TemporaryDirectory() as output:
        return subprocess.run([*command, "--out-dir", output], cwd=root).returncode == 0


def check(root: Path) -> str | None:
    """Returns the reason if the SDK in a workspace breaks a released one."""
    lost = set(FEATURES.read_text().splitlines()) - feature_lines(root)
    if lost:
        return f"The Rust SDK has lost released features: {', '.join(sorted(lost))}."
    # A feature can hide a released item, or add a variant or a field to it.
    for features in [], list(public_features(root)):
        if not compiles(root, PROGRAM, features):
            return f"The Rust SDK with the features {features} breaks released programs. Keep the old item, and add a new one."
    return None


if __name__ == "__main__":
    sys.exit(check(HERE.parents[1]))
