"""Records the answers of a real Kafka. Arguments select scenes."""

import json
import sys
import tempfile
from pathlib import Path

from differential.answers import play
from differential.real_kafka import real_kafka
from differential.scenes import SCENES, recording


def record(scene, addresses):
    lines = [f"{json.dumps(case)}: {json.dumps(answer)}" for case, answer in play(scene, addresses).items()]
    recording(scene).write_text("{\n" + ",\n".join(lines) + "\n}\n")
    print(f"{scene.__name__}: {len(lines)} cases")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, real_kafka(Path(directory)) as addresses:
        for name in sys.argv[1:] or SCENES:
            record(SCENES[name], addresses)
