#!/usr/bin/env python3
"""Packs programs of this machine into a container image, without a container engine or a registry.

    archive.py flotilla --program target/release/flotilla --out target/flotilla-image.tar --name flotilla:0.2.0

The image holds the program, the shared libraries that it needs, and what a process expects to find: an unprivileged user,
a way to resolve names, this machine's certificate authorities. It starts as that user and needs no writable root. The same
files give the same digest.

With `--root`, the libraries and certificate authorities come from that directory instead, so the program may be for another
architecture. Repeat `--program` and `--root` for an image with several architectures.

The archive is an OCI image layout that also says in Docker's way what it holds: `ctr images import`, `docker load`,
`kind load image-archive` and `k3d image import` take it. Without containerd's image store, Docker loads only the first architecture.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

USER = 10001
DATA = "/var/lib/flotilla"
# Number of the architecture in an ELF file, and its name in images.
ARCHITECTURES = {62: "amd64", 183: "arm64"}
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
OCI = "application/vnd.oci.image"
# The C library loads these by name when it resolves names; since glibc 2.34 it holds what they did.
RESOLVERS = ["libresolv.so.2", "libnss_dns.so.2", "libnss_files.so.2"]
# Verifies the https:// endpoint of a bucket. Debian's path, which the image uses, and Red Hat's.
AUTHORITIES = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"]
FILES = {
    "/etc/passwd": f"root:x:0:0:root:/:/sbin/nologin\nflotilla:x:{USER}:{USER}:flotilla:{DATA}:/sbin/nologin\n",
    "/etc/group": f"root:x:0:\nflotilla:x:{USER}:\n",
    "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
}


class Layer:
    """Files by their place in the image."""

    def __init__(self):
        self.entries = {}

    def folder(self, place, mode=0o755, owner=0):
        self.entries[place] = (tarfile.DIRTYPE, mode, owner, b"")

    def file(self, place, content, mode=0o644):
        self.entries[place] = (tarfile.REGTYPE, mode, 0, content)

    def program(self, place, source):
        """A program, without its debug information, and the libraries it needs."""
        self.file(place, stripped(source), 0o755)
        self.libraries(source)

    def libraries(self, source):
        for library in needed(source):
            # Where the program looks for it, whatever links lead there here. The image has no ld.so.conf for other folders.
            is_standard = library.startswith(("/lib", "/usr/lib"))
            self.file(library if is_standard else f"/usr/lib/{Path(library).name}", Path(library).read_bytes(), 0o755)
            if Path(library).name.startswith("libc.so"):
                for name in RESOLVERS:
                    beside = Path(library).with_name(name)
                    if beside.exists():
                        self.file(str(beside), beside.read_bytes())

    def tree(self, place, source):
        """All files of a folder, and the libraries that programs among them need."""
        for path in sorted(Path(source).rglob("*")):
            if path.is_file():
                at = f"{place}/{path.relative_to(source)}"
                self.file(at, path.read_bytes(), 0o755 if os.access(path, os.X_OK) else 0o644)
                if is_program(path):
                    self.libraries(path)

    def root(self, source: Path) -> None:
        """Adds a root file system with its symbolic links."""
        for path in source.rglob("*"):
            place = f"/{path.relative_to(source)}"
            if path.is_symlink():
                self.entries[place] = (tarfile.SYMTYPE, 0o777, 0, os.readlink(path))
            elif path.is_file():
                self.file(place, path.read_bytes(), 0o755 if os.access(path, os.X_OK) else 0o644)

    def pack(self):
        for place in list(self.entries):
            for parent in Path(place).parents:
                if str(parent) != "/" and str(parent) not in self.entries:
                    self.folder(str(parent))
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as tar:
            for place, (kind, mode, owner, content) in sorted(self.entries.items()):
                entry = tarfile.TarInfo(place.lstrip("/"))
                entry.type, entry.mode, entry.uid, entry.gid, entry.size = kind, mode, owner, 0, len(content)
                if kind == tarfile.SYMTYPE:
                    entry.linkname, entry.size, content = content, 0, b""
                tar.addfile(entry, io.BytesIO(content))
        return packed.getvalue()


def is_program(path):
    with open(path, "rb") as file:
        return file.read(4) == b"\x7fELF"


def architecture(program):
    with open(program, "rb") as file:
        number = int.from_bytes(file.read(20)[18:20], "little")
    return ARCHITECTURES.get(number) or sys.exit(f"{program}: for a machine of kind {number}, which images are not made for")


def needed(program):
    """Paths of the shared libraries that a program loads."""
    listed = subprocess.run(["ldd", program], capture_output=True, text=True)
    if "statically linked" in listed.stdout or "not a dynamic executable" in listed.stderr:
        return []
    missing = re.findall(r"(\S+) => not found", listed.stdout)
    # A part of a runtime finds its neighbours by other means.
    neighbours = {path.name for path in Path(program).parent.rglob("*.so*")}
    missing = [name for name in missing if name not in neighbours]
    if listed.returncode != 0 or missing:
        sys.exit(f"{program}: libraries are missing: {' '.join(missing) or listed.stderr}")
    folder = str(Path(program).resolve().parent)
    found = re.findall(r"(/\S+) \(0x", listed.stdout)
    return [path for path in found if not path.startswith(folder)]


def stripped(program):
    machine = MACHINES[architecture(program)]
    strip = shutil.which("strip" if machine == platform.machine() else f"{machine}-linux-gnu-strip")
    if not strip:
        print("no `strip` here: the image holds debug information, too", file=sys.stderr)
        return Path(program).read_bytes()
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, "program")
        subprocess.run([strip, "--strip-debug", "-o", copy, program], check=True)
        return copy.read_bytes()


def full_name(name):
    """As container runtimes write an image's name: `flotilla:1` is `docker.io/library/flotilla:1`."""
    first = name.split("/")[0]
    if "/" in name and ("." in first or ":" in first or first == "localhost"):
        return name
    return f"docker.io/{name}" if "/" in name else f"docker.io/library/{name}"


def write(out, name, images):
    """`images` has a layer, its settings and its architecture for each platform."""
    blobs = {}

    def blob(content, media_type):
        digest = hashlib.sha256(content).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = content
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(content)}

    def document(value):
        return json.dumps(value, sort_keys=True).encode()

    def place(blob):
        return "blobs/" + blob["digest"].replace(":", "/")

    manifests, for_docker = [], []
    for layer, settings, machine in images:
        plain = layer.pack()
        packed = blob(gzip.compress(plain, 6, mtime=0), f"{OCI}.layer.v1.tar+gzip")
        settings = {
            "architecture": machine,
            "os": "linux",
            "created": "1970-01-01T00:00:00Z",
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(plain).hexdigest()]},
            "history": [{"created": "1970-01-01T00:00:00Z", "created_by": "charts/image/archive.py"}],
        }
        settings = blob(document(settings), f"{OCI}.config.v1+json")
        manifest = {"schemaVersion": 2, "mediaType": f"{OCI}.manifest.v1+json", "config": settings, "layers": [packed]}
        manifest = blob(document(manifest), f"{OCI}.manifest.v1+json")
        manifests.append(manifest | {"platform": {"architecture": machine, "os": "linux"}})
        for_docker.append({"Config": place(settings), "RepoTags": [name], "Layers": [place(packed)]})
    index = {"schemaVersion": 2, "mediaType": f"{OCI}.index.v1+json"}
    # A name stands for one entry of index.json, so several platforms need an index of their own.
    manifest = blob(document(index | {"manifests": manifests}), index["mediaType"]) if manifests[1:] else manifests[0]
    manifest["annotations"] = {
        "io.containerd.image.name": full_name(name),
        "org.opencontainers.image.ref.name": name.rsplit(":", 1)[-1],
    }
    files = {
        "oci-layout": document({"imageLayoutVersion": "1.0.0"}),
        "index.json": document(index | {"manifests": [manifest]}),
        "manifest.json": document(for_docker[:1]),
        **blobs,
    }
    Path(out).parent.mkdir(parents=True, exist_ok=True)
    unfinished = f"{out}.tmp"
    with tarfile.open(unfinished, "w") as tar:
        for path, content in sorted(files.items()):
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    os.replace(unfinished, out)
    machines = " and ".join(machine for _, _, machine in images)
    print(f"{out}: {name}, {machines}, {os.path.getsize(out) >> 20} MiB, {manifest['digest']}")


def flotilla_layer(program: str, root: Path | None) -> Layer:
    layer = Layer()
    if root:
        layer.root(root)
        layer.file("/usr/local/bin/flotilla", stripped(program), 0o755)
        return layer
    layer.program("/usr/local/bin/flotilla", program)
    authorities = next((Path(path) for path in AUTHORITIES if Path(path).exists()), None)
    if authorities:
        layer.file(AUTHORITIES[0], authorities.read_bytes())
    else:
        print("no certificate authorities here: the image needs SSL_CERT_FILE for a bucket over HTTPS", file=sys.stderr)
    return layer


def flotilla(options):
    roots = options.root or [None]
    if len(roots) != len(options.program) or not all(root.is_dir() for root in roots if root):
        sys.exit("give each --program a directory as its --root; only a single program for this machine needs none")
    settings = {
        "Entrypoint": ["/usr/local/bin/flotilla"],
        # As in the Dockerfile.
        "Env": ["MALLOC_MMAP_THRESHOLD_=131072"],
        "ExposedPorts": {f"{port}/tcp": {} for port in (8081, 9876, 9878, 9880, 10909, 10911, 10912)},
    }
    return [(flotilla_layer(program, root), settings, architecture(program)) for program, root in zip(options.program, roots)]


def java(options):
    """A Java program: a runtime, made by `jlink`, and a folder of jars and classes."""
    layer = Layer()
    layer.tree("/opt/java", options.runtime)
    layer.tree("/opt/program", options.classes)
    settings = {"Entrypoint": ["/opt/java/bin/java", "-cp", "/opt/program/classes:/opt/program/lib/*"]}
    return [(layer, settings, architecture(Path(options.runtime, "bin/java")))]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    kinds = parser.add_subparsers(required=True)
    for make in (flotilla, java):
        kind = kinds.add_parser(make.__name__, help=make.__doc__)
        kind.set_defaults(make=make)
        kind.add_argument("--out", required=True, help="the archive")
        kind.add_argument("--name", required=True, help="name and tag of the image")
        if make is flotilla:
            kind.add_argument("--program", required=True, action="append", help="the flotilla program")
            kind.add_argument("--root", type=Path, action="append", help="its libraries and certificate authorities")
        else:
            kind.add_argument("--runtime", required=True, help="folder of a Java runtime")
            kind.add_argument("--classes", required=True, help="folder with `classes` and `lib`")
    options = parser.parse_args()
    images = []
    for layer, settings, machine in options.make(options):
        for place, text in FILES.items():
            layer.file(place, text.encode())
        layer.folder("/tmp", 0o1777)
        # As in the Dockerfile.
        layer.folder(DATA, 0o771, USER)
        environment = ["PATH=/usr/local/bin:/usr/bin:/bin", *settings.get("Env", [])]
        images.append((layer, settings | {"User": f"{USER}:{USER}", "WorkingDir": DATA, "Env": environment}, machine))
    write(options.out, options.name, images)


if __name__ == "__main__":
    main()
