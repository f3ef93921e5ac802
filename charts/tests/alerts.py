"""Checks the alerts against the manual, and runs `alerts.yaml` with promtool. Run by `check.py`."""

import json
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PAGE = "docs/alerts.md"
RULES = "flotilla-rules.yaml"
ALL_ALERTS = "--set storage.url=s3://backups/mq --set storage.secret=keys --set backup.enabled=true"


def check(helm: Path, update: bool) -> list[str]:
    page = (ROOT / PAGE).read_text()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        # The manual's command writes the rule file.
        (command,) = re.findall(r"(?ms)^helm (template .*?)^```", page)
        (directory / "charts").symlink_to(ROOT / "charts")
        script = '"$0" ' + command.replace("--show-only", f"{ALL_ALERTS} --show-only")
        subprocess.run(["bash", "-o", "pipefail", "-c", script, helm.resolve()], check=True, cwd=directory)
        rules = [rule for group in yaml.safe_load((directory / RULES).read_text())["groups"] for rule in group["rules"]]
        return [*recipes(rules, page), *dead_letter_panel(rules), *unit_tests(directory), *shipped_copy(directory, update)]


def shipped_copy(directory: Path, update: bool) -> Iterator[str]:
    """The manual has the rendered rules, for users without Helm."""
    rendered, copy = (directory / RULES).read_text(), ROOT / "docs" / RULES
    if update:
        copy.write_text(rendered)
    elif copy.read_text() != rendered:
        yield f"docs/{RULES} is out of date: run `make chart-golden`"


def recipes(rules: list[Any], page: str) -> Iterator[str]:
    alerts, sections = {rule["alert"] for rule in rules}, set(re.findall(r"(?m)^### (\w+)\n\n[^#]", page))
    yield from (f"{name}: {PAGE} has no section for it" for name in sorted(alerts - sections))
    yield from (f"{name}: {PAGE} has a section, but there is no such alert" for name in sorted(sections - alerts))
    for rule in rules:
        if rule["annotations"].get("runbook_url") != (link := f"{PAGE}#{rule['alert'].lower()}"):
            yield f"{rule['alert']}: runbook_url is not {link}"


def dead_letter_panel(rules: list[Any]) -> Iterator[str]:
    """The panel has a copy of the alert's expression, and only the alert has tests."""

    def shape(expression: str) -> str:
        return re.sub(r"\s|\{.*?\}", "", expression)

    (alert,) = (rule["expr"] for rule in rules if rule["alert"] == "FlotillaDeadLetters")
    panels = json.loads((ROOT / "charts/flotilla/files/dashboard.json").read_text())["panels"]
    if not any(shape(alert).removesuffix(">0") in shape(target["expr"]) for panel in panels for target in panel["targets"]):
        yield "FlotillaDeadLetters: no panel of the dashboard has its expression"


def unit_tests(directory: Path) -> Iterator[str]:
    if not shutil.which("promtool"):
        yield "promtool is missing: run `.ci/install test`, or install Prometheus"
        return
    tests = shutil.copy(HERE / "alerts.yaml", directory)
    done = subprocess.run(["promtool", "test", "rules", tests], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        yield f"alerts.yaml: {done.stdout}{done.stderr}"
