"""Tests the check of the protos, and that the manual shows the gRPC examples. The suite `generated` runs the examples."""

import shutil
import subprocess
import sys

import pytest
from stubs.programs import FILES, NAMES, ROOT, blocks, source

TOOLS = ROOT / "xtask/grpc"
LAST_CALL = "rpc StopJob(StopJobRequest) returns (StopJobResponse);"
# For a rule of buf: a file, a text in it, and a replacement that breaks the rule.
MISTAKES = {
    "FIELD_NO_DELETE": ("common", "uint64 offset = 5;", "uint64 offset = 55;"),
    "RPC_NO_DELETE": ("queue", LAST_CALL, ""),
    "FIELD_LOWER_SNAKE_CASE": ("common", "message Record {", "message Record { bool badName = 99;"),
    "FILE_SAME_JAVA_PACKAGE": ("*", 'java_package = "', 'java_package = "io.'),
    "FILE_SAME_CSHARP_NAMESPACE": ("*", 'csharp_namespace = "', 'csharp_namespace = "Io.'),
    "FILE_SAME_GO_PACKAGE": ("*", 'go_package = "', 'go_package = "io/'),
    "PACKAGE_SAME_JAVA_PACKAGE": ("consumer", 'java_package = "', 'java_package = "io.'),
    # Released calls of this file have the same finding.
    "RPC_REQUEST_RESPONSE_UNIQUE": ("queue", LAST_CALL, LAST_CALL + " rpc Copy(ChangeQueueRequest) returns (Queue);"),
}


@pytest.mark.parametrize("rule", MISTAKES)
def test_mistake_in_the_protos_is_rejected(rule, tmp_path):
    if not (TOOLS / "node_modules").exists():
        subprocess.run(["npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=TOOLS, check=True)
    name, old, new = MISTAKES[rule]
    protos = shutil.copytree(ROOT / "proto", tmp_path / "proto")
    for file in protos.glob(f"duramen/v1/{name}.proto"):
        file.write_text(file.read_text().replace(old, new))
    done = subprocess.run([sys.executable, TOOLS / "protos.py", protos], capture_output=True, text=True)
    assert done.returncode == 1
    assert any(line.startswith(name.strip("*")) and line.endswith(f"({rule})") for line in done.stderr.splitlines()), done.stderr


@pytest.mark.parametrize("language", FILES)
def test_page_shows_the_examples_and_they_are_short(language):
    examples = [source(ROOT / "docs/examples" / language, name).read_text() for name in NAMES]
    assert blocks(language, FILES[language].split(".")[-1]) == examples
    for name, lines in zip(NAMES, map(str.splitlines, examples), strict=True):
        assert len(lines) <= {"replay": 60, "worker": 70}.get(name, 40)
        assert max(len(line.expandtabs(4)) for line in lines) <= 120
