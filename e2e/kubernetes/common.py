"""Paths, failures, subprocesses and waiting, for all parts of the Kubernetes test."""

import os
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
LOGS = TARGET / "e2e-kubernetes/logs"
# Only a hang takes this long.
HANG_SECONDS = 600

Document = dict[str, Any]


class Failure(Exception):
    """The cluster or a command did not do what the test expects."""


def say(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def run(
    *command: str | Path,
    text: str = "",
    fails: bool = False,
    directory: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> str:
    """Returns the standard output of a command. With `fails`, the command must fail, and its errors are included."""
    done = subprocess.run(
        command, input=text, capture_output=True, text=True, cwd=directory, env=environment, check=False
    )
    output = done.stdout + done.stderr
    expect((done.returncode != 0) == fails, f"`{' '.join(map(str, command))}` exited with {done.returncode}: {output[-4000:]}")
    return output if fails else done.stdout


def until[T](what: str, look: Callable[[], T | None], seconds: float = HANG_SECONDS, pause: float = 2) -> T:
    """Returns the result of `look` once it is true. A failure counts as not yet, because the cluster is disturbed."""
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if found := look():
                return found
        except Failure as failure:
            last = str(failure)
        time.sleep(pause)
    raise Failure(f"{what}: not within {seconds} s; {last}")
