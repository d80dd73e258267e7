"""Adds the Rust SDK of a released commit to the files that check.py reads."""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from check import FEATURES, HERE, PROGRAM, check, feature_lines, public_features
from rustdoc import CRATES, Api
from uses import all_uses

HEADER = [
    "//! Uses each item of the released Rust SDKs. Written by record.py; do not edit.",
    "fn any<T>() -> T { loop {} }",
]


def document(root: Path) -> Api:
    command = ["cargo", "doc", "--quiet", "--locked", "--no-deps"]
    command.extend(f"--package={name.replace('_', '-')}" for name in CRATES)
    command.extend(f"--features=duramen-client/{name}" for name in public_features(root))
    # Stable Rust writes JSON only with this variable.
    variables = {"RUSTC_BOOTSTRAP": "1", "RUSTDOCFLAGS": "-Zunstable-options --output-format=json --cap-lints=allow"}
    subprocess.run(command, cwd=root, env=os.environ | variables, check=True)
    return Api(root / "target/doc")


def add_lines(file: Path, header: list[str], lines: set[str]) -> None:
    """Keeps the lines of earlier releases."""
    if file.exists():
        lines = lines | set(file.read_text().splitlines()[len(header) :])
    file.write_text("".join(f"{line}\n" for line in [*header, *sorted(lines)]))


def record(commit: str) -> str | None:
    """Returns the reason if the commit itself fails the check afterwards."""
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        # In a shared directory, cargo would confuse the crates of the two versions.
        os.environ["CARGO_TARGET_DIR"] = str(root / "target")
        archive = subprocess.check_output(["git", "archive", commit], cwd=HERE.parents[1])
        subprocess.run(["tar", "-x"], input=archive, cwd=root, check=True)
        add_lines(PROGRAM, HEADER, all_uses(document(root)))
        add_lines(FEATURES, [], feature_lines(root))
        return check(root)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    sys.exit(record(parser.parse_args().commit))
