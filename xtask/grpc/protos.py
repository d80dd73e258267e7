"""Lints the public protos, and rejects changes that break the released API."""

import argparse
import json
import subprocess
import sys
from collections import Counter
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROTO = HERE.parents[1] / "proto"
BUF = HERE / "node_modules/.bin/buf"
RELEASED = HERE / "released.binpb.gz"
# The first release had no file options. Its generated Java and C# code has these names by default.
OPTIONS = {"csharpNamespace": "Duramen.V1", "goPackage": "duramen/v1;duramenv1", "javaPackage": "duramen.v1"}
EXIT_WITH_FINDINGS = 100
SERVICES_FIELD = 6


def findings(*arguments: str | Path) -> Counter[str]:
    """Runs a check of buf. Its findings have no line numbers, so that those of two versions can be compared."""
    done = subprocess.run([BUF, *arguments, "--error-format=json"], cwd=PROTO, stdout=subprocess.PIPE)
    if done.returncode != EXIT_WITH_FINDINGS:
        done.check_returncode()
    return Counter(f"{Path(it.get('path', '')).name}: {it['message']} ({it['type']})" for it in map(json.loads, done.stdout.splitlines()))


def check(protos: Path) -> list[str]:
    """Excuses each finding of the released API once. An exception in buf.yaml would also excuse the new parts of a file."""
    return list((findings("lint", protos) - findings("lint", RELEASED)) | findings("breaking", protos, "--against", RELEASED))


def record(commit: str) -> None:
    archive = subprocess.check_output(["git", "archive", f"{commit}:proto", "duramen/v1"], cwd=PROTO.parent)
    image = json.loads(subprocess.check_output([BUF, "build", "--output=-#format=json", "--", "-#format=tar"], input=archive))
    for file in image["file"]:
        file.setdefault("options", OPTIONS)
        # Only the positions of calls are needed: without them, buf merges the equal findings of several calls.
        places = file["sourceCodeInfo"]["location"]
        places[:] = [{"path": it["path"], "span": it["span"]} for it in places if it.get("path", [])[:1] == [SERVICES_FIELD]]
    subprocess.run([BUF, "build", "--output", RELEASED, "--", "-#format=json"], input=json.dumps(image), text=True, check=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("protos", nargs="?", type=Path, default=PROTO, help="the directory with buf.yaml")
    parser.add_argument("--record", metavar="COMMIT", help="store this commit's protos as the released API")
    options = parser.parse_args()
    if options.record:
        record(options.record)
    elif found := check(options.protos.resolve()):
        sys.exit("\n".join(found))
