"""Installs the Python SDK as a user does, and runs its examples while processes are killed."""

import os
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from python_sdk import CRATE, ROOT, running

RECORDS, KEYS = 50_000, 500


def run(*command, **options):
    env = {"CARGO_TARGET_DIR": str(ROOT / "target"), **os.environ}
    return subprocess.run(command, env=env, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def install(home, *packages):
    run(sys.executable, "-m", "venv", home / "venv")
    run(home / "venv/bin/pip", "install", *packages, cwd=home)
    return home / "venv/bin/python"


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """An interpreter with nothing but the wheel. DURAMEN_WHEEL names one that is already built."""
    home = tmp_path_factory.mktemp("wheel")
    if not (wheel := os.environ.get("DURAMEN_WHEEL")):
        run(sys.executable, "-m", "pip", "wheel", CRATE, cwd=home)
        (wheel,) = home.glob("duramen_client-*-abi3-*.whl")
    return install(home, wheel)


def kill_leader(cluster, python):
    """Kills the leader of a partition of the orders. The cluster restarts it."""
    script = """if True:
        import duramen
        admin = duramen.connect().admin
        while not (leader := admin.describe_topic("orders").partitions[0].leader): pass
        print(leader)"""
    with running(cluster, "-c", script, python=python) as process:
        os.kill(cluster.nodes[int(process.communicate(timeout=60)[0])]["pid"], signal.SIGKILL)


def wait_for_commits(cluster, python, count):
    """Without commits, the second consumer would start at the beginning and could not skip a record."""
    script = f"""if True:
        import duramen
        admin = duramen.connect().admin
        while sum(partition.committed or 0 for partition in admin.describe_group("billing").partitions) < {count}: pass"""
    with running(cluster, "-c", script, python=python) as process:
        assert process.wait(timeout=60) == 0


@pytest.fixture(scope="module")
def orders(cluster, python):
    with running(cluster, CRATE / "examples/produce.py", python=python) as process:
        for number in range(RECORDS):
            # The pipe holds far less than half of the input.
            if number == RECORDS // 2:
                kill_leader(cluster, python)
            process.stdin.write(f"{number % KEYS}:{number:01000}\n")
        printed, logged = process.communicate(timeout=180)
        # Only a slow change of leader may be logged.
        unexpected = [line for line in logged.splitlines() if not line.startswith("still trying to ")]
        assert (printed, unexpected, process.returncode) == ("", [], 0)


@pytest.mark.timeout(600, func_only=True)
@pytest.mark.parametrize("example", ["replay", "consume", "work"])
def test_kills_lose_no_record_and_keep_the_order_of_keys(cluster, python, orders, example):
    seen, repeated = set(), 0
    for is_last in [False, True]:
        if example == "replay":
            # A replay has no stored position.
            seen.clear()
        with running(cluster, CRATE / f"examples/{example}.py", python=python, stderr=None) as process:
            for count, line in enumerate(process.stdout):
                key, number = map(int, line.split("'")[1::2])
                assert key == number % KEYS and (number < KEYS or number - KEYS in seen)
                repeated += number in seen
                seen.add(number)
                if count == RECORDS // 10:
                    kill_leader(cluster, python)
                if example == "consume" and count == RECORDS // 3:
                    wait_for_commits(cluster, python, RECORDS // 5)
                if len(seen) >= (RECORDS if is_last else RECORDS // 2):
                    process.kill()
    print(f"{example}: {len(seen)} records, {repeated} repeated")
    assert seen == set(range(RECORDS))
    assert example != "replay" or repeated == 0


def test_installed_types_accept_the_examples_and_reject_mistakes(python, tmp_path):
    # The shop needs an extra. CI checks its types.
    shutil.copytree(CRATE / "examples", tmp_path / "examples", ignore=shutil.ignore_patterns("shop.py"))
    # In strict mode, an unused `ignore` is an error.
    (tmp_path / "examples/mistakes.py").write_text("""import duramen.aio
duramen.connect().producer("a", linger="1")  # type: ignore[arg-type]
duramen.connect().admin.describe_topic("a").size  # type: ignore[attr-defined]
async def main() -> None:
    async with duramen.aio.connect() as client, client.producer("a") as producer:
        (await producer.send_now("a")).size  # type: ignore[attr-defined]
""")
    assert "no issues found in 5" in run(sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "examples", cwd=tmp_path)


def test_git_url_installs_beside_the_wheel_with_the_fixture(tmp_path):
    files = {"bin/duramen": Path(os.environ["DURAMEN"]).read_bytes(), "share/doc/duramen/copyright": b""}
    program = runpy.run_path(str(ROOT / "deploy/packages/build.py"))["wheel"](tmp_path, "0.1.0", files)
    commit = run("git", "rev-parse", "HEAD", cwd=ROOT).strip()
    python = install(tmp_path, f"git+{ROOT.as_uri()}@{commit}#subdirectory=crates/duramen-python", tmp_path / program, "pytest")
    (tmp_path / "test_both.py").write_text("""from duramen import connect
from pytest_duramen import Cluster
def test_both(duramen: Cluster):
    with connect(duramen.grpc) as client, client.producer(client.admin.create_topic("a").name) as producer:
        assert producer.send_now("x").offset == 0
""")
    assert "1 passed" in run(python, "-m", "pytest", "test_both.py", cwd=tmp_path)
