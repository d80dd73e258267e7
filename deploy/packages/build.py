#!/usr/bin/env python3
"""usage: build.py PROGRAM DIR

Writes the packages of PROGRAM to DIR; `cargo xtask dist` runs this. The same program gives the
same bytes. Needs cargo, readelf, strip, GNU tar, dpkg-deb and the package ca-certificates.
"""

import base64
import gzip
import hashlib
import json
import os
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
# The time of all files: the start of the year 2000.
TIME = 946684800
SUMMARY = "A distributed, replicated log in one binary"
COMPLETIONS = {
    "bash": "bash-completion/completions/duramen",
    "fish": "fish/vendor_completions.d/duramen.fish",
    "zsh": "zsh/vendor-completions/_duramen",
}
# A static program runs with either C library.
PLATFORMS = ["manylinux_2_17_x86_64", "musllinux_1_1_x86_64"]


def run(*command):
    return subprocess.check_output(command, cwd=ROOT, env={**os.environ, "SOURCE_DATE_EPOCH": str(TIME)})


def mode(contents):
    return 0o755 if contents.startswith((b"\x7fELF", b"#!")) else 0o644


def write(directory, files):
    for name, contents in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(contents)
        path.chmod(mode(contents))


def licenses():
    """Returns Duramen's license, and those of the crates in the program."""
    tree = run(*"cargo tree --locked -p duramen --edges normal,no-proc-macro --prefix none".split())
    linked = {" ".join(line.split()[:2]) for line in tree.decode().splitlines()}
    metadata = run(*"cargo metadata --locked --format-version 1 --filter-platform x86_64-unknown-linux-gnu".split())
    parts = [(ROOT / "LICENSE").read_bytes(), b"== GNU C Library: LGPL-2.1-or-later, https://sourceware.org/glibc"]
    for crate in json.loads(metadata)["packages"]:
        if crate["source"] and (name := f"{crate['name']} v{crate['version']}") in linked:
            parts.append(f"== {name}: {crate['license']}".encode())
            for file in sorted(Path(crate["manifest_path"]).parent.rglob("[LlN][IiO][CcT][EeI][NnC]*")):
                if file.is_file():
                    parts.append(file.read_bytes())
    return b"\n\n".join(parts)


def installed_files(program, scratch):
    """Returns the files that belong below /usr or /usr/local."""
    files = {
        "bin/duramen": program.read_bytes(),
        "lib/systemd/system/duramen.service": (ROOT / "deploy/duramen.service").read_bytes(),
        "share/doc/duramen/copyright": licenses(),
        "share/doc/duramen/duramen.toml": (HERE / "duramen.toml").read_bytes(),
    }
    for shell, path in COMPLETIONS.items():
        files[f"share/{path}"] = run(program, "completions", shell)
    run(program, "man", scratch)
    for page in scratch.iterdir():
        files[f"share/man/man1/{page.name}.gz"] = gzip.compress(page.read_bytes(), mtime=0)
    return files


def tarball(out, version, files, scratch):
    name = f"duramen-{version}-x86_64-linux"
    write(scratch / name, files)
    options = f"--sort=name --mtime=@{TIME} --owner=0 --group=0 --numeric-owner --format=gnu"
    run("tar", *options.split(), "-C", scratch, "-czf", out / f"{name}.tar.gz", name)
    return f"{name}.tar.gz"


def debian(out, version, files, scratch):
    name = f"duramen_{version}_amd64.deb"
    control = {file.name: file.read_bytes() for file in (HERE / "debian").iterdir()}
    kibibytes = sum(map(len, files.values())) // 1024
    control["control"] += f"Version: {version}\nInstalled-Size: {kibibytes}\n".encode()
    write(scratch / "DEBIAN", control)
    write(scratch / "usr", files)
    write(scratch, {"etc/duramen/duramen.toml": files["share/doc/duramen/duramen.toml"]})
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", scratch, out / name)
    return name


def wheel(out, version, files):
    name, info = f"duramen-{version}-py3-none-{'.'.join(PLATFORMS)}.whl", f"duramen-{version}.dist-info"
    metadata = f"Metadata-Version: 2.1\nName: duramen\nVersion: {version}\nSummary: {SUMMARY}\nLicense: Apache-2.0\n"
    tags = "".join(f"Tag: py3-none-{platform}\n" for platform in PLATFORMS)
    members = {
        "pytest_duramen.py": (HERE / "pytest_duramen.py").read_bytes(),
        f"duramen-{version}.data/scripts/duramen": files["bin/duramen"],
        f"{info}/LICENSE": files["share/doc/duramen/copyright"],
        f"{info}/METADATA": f"{metadata}Requires-Python: >=3.15\n".encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: duramen\nRoot-Is-Purelib: false\n{tags}".encode(),
        f"{info}/entry_points.txt": b"[pytest11]\nduramen = pytest_duramen\n",
    }
    record = ""
    for path, contents in members.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(contents).digest()).decode().rstrip("=")
        record += f"{path},sha256={digest},{len(contents)}\n"
    members[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()
    with zipfile.ZipFile(out / name, "w") as archive:
        for path, contents in members.items():
            member = zipfile.ZipInfo(path, time.gmtime(TIME)[:6])
            member.external_attr = (0o100000 | mode(contents)) << 16
            archive.writestr(member, contents, zipfile.ZIP_DEFLATED)
    return name


def image_files(notices):
    """Returns the Dockerfile and the text files that it copies."""
    # The bundle in /etc would also have the private CAs of this machine.
    authorities = sorted(Path("/usr/share/ca-certificates/mozilla").glob("*.crt"))
    if not authorities:
        sys.exit("the image needs the public CAs: install the package ca-certificates")
    return {
        "Dockerfile": (ROOT / "deploy/Dockerfile").read_bytes(),
        "LICENSES": notices + b"\n\n== Mozilla's CA certificates: MPL-2.0, https://mozilla.org/MPL/2.0/\n",
        "ca-certificates.crt": b"\n".join(file.read_bytes() for file in authorities),
    }


def main(unstripped, out, scratch):
    if b"INTERP" in run("readelf", "--program-headers", unstripped):
        sys.exit(f"{unstripped} is linked dynamically, but the image and the packages need a static program")
    os.umask(0o022)
    # The Dockerfile copies this directory, because it has no program that could create one.
    (out / "empty").mkdir(parents=True, exist_ok=True)
    program = out / "duramen"
    run("strip", "-o", program, unstripped)
    version = run(program, "--version").decode().split()[1]
    files = installed_files(program, scratch / "man")
    write(out, image_files(files["share/doc/duramen/copyright"]))
    names = [
        program.name,
        tarball(out, version, files, scratch / "tar"),
        debian(out, version, files, scratch / "deb"),
        wheel(out, version, files),
    ]
    with open(out / "SHA256SUMS", "w") as sums:
        for name in names:
            contents = (out / name).read_bytes()
            print(f"{hashlib.sha256(contents).hexdigest()}  {name}", file=sums)
            print(f"{len(contents) / 1e6:5.1f} MB  {out / name}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary:
        main(*(Path(path).resolve() for path in [*sys.argv[1:], temporary]))
