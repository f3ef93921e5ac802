#!/usr/bin/env python3
"""Runs the commands of the manual's `console` blocks, and compares what they print with the page. Needs root.

    e2e/transcripts.py --program target/debug/flotilla [PAGE...]

Each page runs from top to bottom in one shell, in an empty directory, with a network and processes of its own. So its commands use the
default ports, and nothing outlives it.

In a block, a line that starts with `$ ` is a command, and one that starts with `> ` continues it. The other lines are its standard output
and error. Ids, times and the widths of columns may differ. `…` stands for any text in a line, or alone for any lines.

A line `<!-- before: COMMAND -->` runs a command that readers do not see, and that must succeed. PRELUDE has the usual ones.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# Only a hang takes this long.
PAGE_SECONDS_MAX = 900
MARK = "--- end of step, status "
PRELUDE = f"mark='{MARK}'" + r"""
exec 2>&1
# Takes a step's status, and 1 if the step is hidden. The rest of the page depends on such a step.
end_step() { printf '\n%s\n' "$mark$1"; (($1 == 0 || $2 == 0)) || exit; }
ip link set lo up
# Repeats a command until it succeeds.
await() { for _ in {1..600}; do eval "$*" && return; sleep 0.2; done; return 1; }
standalone() { flotilla standalone "$@" >standalone.log 2>&1 & await grep -qx ready standalone.log; }
# Starts node nN as docs/start.md does.
node() {
  flotilla node start --node "n$1" --data "try/n$1" --set 'controllers=["127.0.0.1:9878"]' --set ports.remoting="1${1}911" \
    --set ports.peer="1${1}912" --set ports.http="1${1}980" --set ports.name_server="1${1}976" &>"try/n$1.log" &
}
# The controller is job %1, and n1 to n3 are %2 to %4.
three_nodes() {
  mkdir try
  flotilla controller start --data try/c1 &>try/c1.log &
  node 1; node 2; node 3
  await flotilla cluster health --strict
}
"""
# Message ids, cluster ids, the ids of restore points, and times.
VARIABLE = re.compile(r"\b[0-9A-Fa-f]{32,}\b|\b\d{4}-?\d\d-?\d\dT[\d:.]+Z")


@dataclass
class Step:
    line: int
    command: str
    is_hidden: bool = False
    expected: list[str] = field(default_factory=list)


def steps_of(page: str) -> list[Step]:
    steps: list[Step] = []
    # The indentation of the open block, which a list item adds.
    indent: int | None = None
    for number, line in enumerate(page.splitlines(), 1):
        if indent is None:
            if hidden := re.fullmatch(r"\s*<!-- before: (.*) -->", line):
                steps.append(Step(number, hidden[1], is_hidden=True))
            elif line.strip() == "```console":
                indent = line.index("`")
        elif (text := line[indent:]) == "```":
            indent = None
        elif text.startswith("$ "):
            steps.append(Step(number, text[2:]))
        elif not steps or steps[-1].is_hidden:
            sys.exit(f"line {number}: a console block must start with a command")
        elif text.startswith("> "):
            steps[-1].command += "\n" + text[2:]
        else:
            steps[-1].expected.append(text)
    return steps


def normalize(lines: list[str]) -> list[str]:
    return [" ".join(VARIABLE.sub("ID", line).split()) for line in lines if line.strip()]


def matches(expected: list[str], printed: list[str]) -> bool:
    patterns = ("(?:.*\n)*" if line == "…" else re.escape(line).replace("…", ".*") + "\n" for line in normalize(expected))
    return re.fullmatch("".join(patterns), "".join(line + "\n" for line in normalize(printed))) is not None


def run(steps: list[Step], program: Path) -> str:
    """Returns what the steps print, each followed by MARK and its exit status."""
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        (top / "flotilla").symlink_to(program.resolve())
        (top / "work").mkdir()
        script = top / "page.sh"
        script.write_text(PRELUDE + "".join(f"{step.command}\nend_step $? {int(step.is_hidden)}\n" for step in steps))
        isolated = ["timeout", "--signal=KILL", str(PAGE_SECONDS_MAX), "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        environment = {"PATH": f"{top}:{os.environ['PATH']}:/usr/sbin", "HOME": str(top / "work"), "LANG": "C.UTF-8"}
        ended = subprocess.run(
            [*isolated, "bash", script],
            cwd=top / "work",
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            check=False,
        )
    # The shell reports a killed job whenever it notices.
    return re.sub(rf"(?m)^{re.escape(str(script))}: line \d+: +\d+ (Killed|Terminated).*\n", "", ended.stdout)


def check(page: Path, program: Path) -> list[str]:
    """Returns the differences between a page and what its commands print."""
    steps = steps_of(page.read_text())
    if not steps:
        return [f"{page}: has no console block"]
    *ended, rest = re.split(rf"\n{MARK}(\d+)\n", run(steps, program))
    faults = []
    for step, output, status in zip(steps, ended[::2], ended[1::2], strict=False):
        if step.is_hidden and status != "0":
            faults.append(f"{page}:{step.line}: `{step.command}` failed with status {status}:\n{output[-2000:]}")
            return faults
        if not step.is_hidden and not matches(step.expected, output.splitlines()):
            faults.append(f"{page}:{step.line}: `{step.command}` printed this instead:\n{output}")
    if unfinished := steps[len(ended) // 2 :]:
        faults.append(f"{page}:{unfinished[0].line}: `{unfinished[0].command}` did not end:\n{rest[-2000:]}")
    return faults


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, required=True, help="the flotilla binary")
    parser.add_argument("pages", type=Path, nargs="*", help="default: every English page with a console block")
    arguments = parser.parse_args()
    # A unit test keeps the blocks of the Chinese pages equal to these.
    english = [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))]
    pages = arguments.pages or [page for page in english if "```console" in page.read_text()]
    faults = []
    for page in pages:
        found = check(page, arguments.program)
        print(f"{'FAILED' if found else 'ok'} {page}", flush=True)
        faults += found
    if faults or not pages:
        sys.exit("\n".join(faults) or "no page has a console block")


if __name__ == "__main__":
    main()
