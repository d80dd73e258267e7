"""Runs the commands of the README and of the pages for users and operators.

The `sh` blocks of a page run in order against a fresh cluster. A line whose comment says Ctrl-C is interrupted. The `bash` blocks need other
machines or programs, so only their options are checked.
"""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from conftest import Cluster

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = shutil.which(os.environ.get("DURAMEN", "duramen"))
PAGES = [ROOT / "README.md", *sorted(page for part in ["use", "operate", "reference"] for page in (ROOT / "docs" / part).glob("*.md"))]
# These have their own tests, which set up what they need.
TESTED_ELSEWHERE = ["docs/operate/security.md", "docs/operate/deploy.md", "docs/use/http-api.md"]
# These pages run on a secured node, as its administrator. The commands create what each page assumes.
SECURED = {
    "docs/use/amqp.md": "",
    "docs/use/azure.md": "duramen user create shop --no-password",
    "docs/use/servicebus.md": "duramen user create shop --no-password",
    "docs/use/sqs.md": "duramen user create shop --no-password",
    "docs/reference/cli.md": 'cp "$DURAMEN_TLS_CA" ca.pem; cp "$DURAMEN_TOKEN_FILE" admin.key; unset "${!DURAMEN_@}"',
    "docs/reference/permissions.md": """
        for user in mailer shop; do duramen user create $user --admin --out $user.password; done
        duramen topic create failed
        for queue in emails shop.wait; do duramen queue create $queue; done""",
}


def name_of(page):
    return str(page.relative_to(ROOT))


def blocks(page, language):
    return re.findall(rf"^ *```{language}\n(.*?)^ *```", page.read_text().replace("\\\n", " "), re.S | re.M)


def prepared(line):
    command, _, comment = line.partition(" # ")
    if command.startswith("duramen dev") and "--port" not in command:
        command += " --port 0"
    if "Ctrl-C" in comment:
        return f"timeout -s INT 3 {command} || test $? = 124"
    return f"{command} started+=($!)" if command.rstrip().endswith("&") else line


def run_page(page, home):
    """Returns what the blocks have printed."""
    (home / "bin").mkdir()
    (home / "bin/duramen").symlink_to(PROGRAM)
    setup = SECURED.get(name_of(page))
    cluster = Cluster(3) if setup is None else Cluster(1, "--secure")
    try:
        script = "\n".join(prepared(line) for block in blocks(page, "sh") for line in block.splitlines())
        for port, listener in [(7650, "grpc"), (7651, "http"), (9092, "kafka")]:
            script = re.sub(rf"(127\.0\.0\.1|localhost|[ab]\.prod):{port}", cluster.nodes[1][listener], script)
        env = {"PATH": f"{home / 'bin'}:{os.environ['PATH']}", "HOME": str(home), "DURAMEN_SERVERS": cluster.grpc}
        if setup is not None:
            env |= {"DURAMEN_TLS_CA": cluster.ready["ca"], "DURAMEN_TOKEN_FILE": cluster.ready["token_file"]}
            script = f"{setup}\n{script}"
        command = ["bash", "-o", "pipefail", "-exc", script + '\nfor pid in "${started[@]}"; do wait "$pid"; done']
        done = subprocess.run(command, cwd=home, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=180)
    finally:
        cluster.stop()
    assert done.returncode == 0, done.stdout[-3000:]
    return done.stdout


def test_readme_prints_what_it_shows(tmp_path):
    printed = run_page(PAGES[0], tmp_path)
    for line in blocks(PAGES[0], "text")[0].splitlines():
        assert re.search("^" + ".+".join(map(re.escape, line.split("…"))) + "$", printed, re.M), f"{line!r} is not in {printed}"


@pytest.mark.parametrize("page", [page for page in PAGES[1:] if blocks(page, "sh") and name_of(page) not in TESTED_ELSEWHERE], ids=name_of)
def test_commands_of_a_page_succeed(page, tmp_path):
    run_page(page, tmp_path)


@pytest.mark.parametrize("page", [page for page in PAGES if "duramen " in "".join(blocks(page, "bash"))], ids=name_of)
def test_commands_that_cannot_run_have_valid_options(page):
    for line in re.findall(r"(?:^ *|[|;&] +|sudo )duramen ([^|;&<>\n]*)", "".join(blocks(page, "bash")), re.M):
        words = shlex.split(line.split(" -- ")[0], comments=True)
        # The parser reports an unknown option or a bad value before it reaches --help.
        done = subprocess.run([PROGRAM, *words, "--help"], capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"duramen {line}: {done.stderr}"
