"""Builds the packages and the image of the program in DURAMEN."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest
from secured import PROGRAM
from shell import DEPLOY, attempt, run

# These settings also work inside a container, and on a machine without systemd.
PODMAN = """
[containers]
base_hosts_file = "none"
default_ulimits = ["nofile=4096:4096", "nproc=1024:1024"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""


@pytest.fixture(scope="session")
def home():
    """A directory like the repository, with deploy/ and target/dist."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(DEPLOY, f"{directory}/deploy")
        yield Path(directory)


@pytest.fixture(scope="session")
def dist(home):
    print(run(f"{DEPLOY}/packages/build.py {PROGRAM} {home}/target/dist"))
    return home / "target/dist"


@pytest.fixture(scope="session")
def image(home, dist):
    """Configures a podman with private storage, and builds the image in it."""
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{home}/storage"\nrunroot = "/run/storage"\n'
    for variable, text in [("CONTAINERS_CONF", PODMAN), ("CONTAINERS_STORAGE_CONF", storage)]:
        (home / variable).write_text(text)
        os.environ[variable] = str(home / variable)
    name = "localhost/duramen:" + run(f"{PROGRAM} --version").split()[1]
    run(f"podman build --format docker --layers=false -t {name} {dist}")
    return name


@pytest.fixture
def containers(image, tmp_path):
    """Removes the containers of a test, and keeps their logs in its directory."""
    yield
    for name in run("podman ps --all --format {{.Names}}").split():
        log = attempt(f"podman logs {name}")
        (tmp_path / f"{name}.log").write_text(log.stdout + log.stderr)
    run("podman rm --all --force --time 0")
