"""Builds the programs that drive the official Java clients, and packs them for a pod."""

import functools
import io
import re
import subprocess
import tarfile
from pathlib import Path

from common import ROOT, TARGET, run

BUILD = TARGET / "e2e-kubernetes"
# The Maven project and the client's version.
PROGRAMS = {"remoting": ("java", "5.3.3"), "grpc": ("grpc/java", "5.2.2")}
MODULES = "java.base,java.logging,java.management,java.naming,java.sql,java.xml,jdk.unsupported,jdk.crypto.ec"
# The flotilla image has these libraries already. It may lack libdl, librt and libpthread, which a JDK from an older system needs.
C_LIBRARIES = re.compile(r"/(ld-linux.*|lib(c|m|resolv))\.so")


@functools.cache
def class_path(program: str) -> list[Path]:
    """Compiles a program if it has changed. Returns the directory of its classes, followed by its libraries."""
    project, version = PROGRAMS[program]
    build, sources = BUILD / program, ROOT / "e2e/clients" / project
    done = build / "done"
    goals = ["compile", "dependency:build-classpath", f"-Dclient.version={version}", f"-Dbuild.dir={build}"]
    changed = max(path.stat().st_mtime for path in (sources / "pom.xml", *sources.rglob("*.java")))
    if not done.exists() or done.stat().st_mtime < changed or done.read_text() != version:
        run("mvn", "-q", "-B", "-ntp", "-Dstyle.color=never", *goals, directory=sources)
        done.write_text(version)
    return [build / "classes", *map(Path, (build / "classpath").read_text().strip().split(":"))]


@functools.cache
def pod_files() -> bytes:
    """A tar file for /opt, with a Java runtime and both programs. Its last entry is the file `complete`."""
    runtime = BUILD / "java"
    if not runtime.exists():
        run("jlink", "--strip-debug", "--no-man-pages", "--no-header-files", "--add-modules", MODULES, "--output", runtime)
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        tar.add(runtime, "java")
        for program in PROGRAMS:
            for path in class_path(program):
                tar.add(path, f"{program}/{path.name}")
        binaries = [*runtime.rglob("*.so"), *runtime.glob("bin/*")]
        listed = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
        for library in sorted(set(re.findall(r"=> (/\S+)", listed))):
            if not C_LIBRARIES.search(library) and not library.startswith(str(runtime)):
                tar.add(Path(library).resolve(), f"libraries/{Path(library).name}")
        for name, kind in (("tmp", tarfile.DIRTYPE), ("complete", tarfile.REGTYPE)):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = kind, 0o777
            tar.addfile(entry)
    return packed.getvalue()
