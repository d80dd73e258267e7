"""Installs and uses each package."""

import os
import sys

from secured import PROGRAM, wait_for
from shell import DEPLOY, attempt, run, succeeds

USES_FIXTURE = """
import subprocess

import confluent_kafka

def test_orders(duramen):
    producer = confluent_kafka.Producer({"bootstrap.servers": duramen.kafka})
    producer.produce("orders", "first")
    producer.flush(30)
    assert subprocess.check_output([duramen.program, "consume", "orders", "--servers", duramen.grpc]) == b"first\\n"
"""


def test_packages_are_reproducible(dist, tmp_path):
    run(f"{DEPLOY}/packages/build.py {PROGRAM} {tmp_path}", umask=0o077, env={**os.environ, "TZ": "JST-9"})
    assert run(f"sha256sum -c {dist}/SHA256SUMS", cwd=tmp_path).count("OK") == 4


def test_dynamic_program_is_refused(tmp_path):
    result = attempt(f"{DEPLOY}/packages/build.py /bin/true {tmp_path}")
    assert result.returncode == 1 and "linked dynamically" in result.stderr
    assert not list(tmp_path.iterdir())


def test_program_is_static_and_has_no_paths_of_the_build(dist):
    assert "INTERP" not in run(f"readelf --program-headers {dist}/duramen")
    for path in [DEPLOY.parent, "/.cargo"]:
        assert (dist / "duramen").read_bytes().count(f"{path}/".encode()) == 0


def test_program_ignores_name_service_modules_that_would_crash_it(dist, tmp_path):
    (tmp_path / "modules").write_text("hosts: myhostname\n")
    script = f"mount --bind modules /etc/nsswitch.conf; {dist}/duramen topic list --servers localhost:1 --timeout 1s"
    assert "Connection refused" in attempt("unshare --mount sh -ec", script, cwd=tmp_path).stderr


def test_tarball_has_manual_pages_and_completions(dist, tmp_path):
    run(f"tar -C {tmp_path} --strip-components 1 -xf", *dist.glob("*.tar.gz"))
    assert run(f"{tmp_path}/bin/duramen --version").startswith("duramen ")
    assert "--partitions" in run(f"man -M {tmp_path}/share/man duramen-topic-create")
    press_tab = "COMP_WORDS=(duramen topic cr); COMP_CWORD=2; _duramen duramen cr topic; echo $COMPREPLY"
    assert run("bash -c", f". {tmp_path}/share/bash-completion/completions/duramen; {press_tab}") == "create"


def test_wheel_provides_a_fixture(dist, tmp_path):
    run(f"{sys.executable} -m pip install --no-index --prefix {tmp_path}", *dist.glob("*.whl"))
    (tmp_path / "test_orders.py").write_text(USES_FIXTURE)
    (installed,) = tmp_path.glob("lib/*/site-packages")
    assert "1 passed" in run(f"{sys.executable} -m pytest test_orders.py", cwd=tmp_path, env={"PYTHONPATH": installed})


def test_unit_is_confined():
    print(run(f"systemd-analyze security --offline=yes --threshold=16 {DEPLOY}/duramen.service").splitlines()[-1])


def boot(root, dist):
    """Starts systemd in a container with this machine's programs, but with none of its services."""
    files = {"etc/passwd": "root:x:0:0::/:/bin/sh\n", "etc/group": "root:x:0:\n", "var/lib/dpkg/status": ""}
    files |= {f"etc/systemd/system/{name}.target": "[Unit]\n" for name in ["sysinit", "basic", "multi-user"]}
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    for name in ["bin", "sbin", "lib", "lib64"]:
        (root / name).symlink_to(f"usr/{name}")
    empty = ["/usr/local", "/usr/lib/systemd/system", "/usr/lib/systemd/system-generators", "/var/tmp"]
    mounts = f"-v /usr:/usr:O -v {dist}:/dist:ro" + "".join(f" --tmpfs {path}:notmpcopyup" for path in empty)
    options = f"--name machine --detach --tty --systemd always --cap-add SYS_ADMIN --network none {mounts}"
    run(f"podman run {options} --rootfs {root} /lib/systemd/systemd --unit=multi-user.target")
    wait_for(lambda: succeeds("podman exec machine systemctl is-active multi-user.target"))


def test_debian_package_runs_under_systemd(dist, containers, tmp_path):
    boot(tmp_path / "root", dist)
    inside = "podman exec machine sh -ec"
    run(inside, "dpkg --force-depends --install /dist/*.deb")
    assert run(inside, "systemd-analyze verify duramen.service 2>&1") == ""
    run(inside, "systemctl enable --now duramen; duramen health")
    run(inside, "duramen topic create orders --replicas 1; echo first | duramen produce orders")
    run(inside, "systemctl restart duramen; duramen health")
    assert run(inside, "duramen consume orders") == "first"

    process = "systemctl show --property MainPID duramen"
    before = run(inside, process)
    run(inside, "dpkg --force-depends --install /dist/*.deb")
    assert run(inside, process) == before

    run(inside, "dpkg --purge duramen")
    assert attempt(inside, "systemctl is-active duramen").stdout == "inactive\n"
    assert run(inside, "stat --format %U /var/lib/duramen/identity.json") == "duramen"
