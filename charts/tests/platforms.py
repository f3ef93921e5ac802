"""Checks what other platforms require of the chart. Run by `check.py`."""

import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

HERE = Path(__file__).resolve().parent
CHART = HERE.parent / "flotilla"
VALUES = HERE / "values"
LABEL_VALUE = re.compile(r"([A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?)?")
IDS = ("runAsUser", "runAsGroup", "fsGroup")


def check(helm: Path) -> list[str]:
    return [*names_and_labels(helm), *pod_settings(helm), *chosen_ids(helm)]


def render(helm: Path, *arguments: str | Path) -> list[Any]:
    text = subprocess.run([helm, "template", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout
    return [one for one in yaml.safe_load_all(text) if one]


def title(one: Any) -> str:
    return f"{one['kind']} {one['metadata']['name']}"


def pods(objects: list[Any]) -> list[tuple[str, Any]]:
    owners = [one for one in objects if one["kind"] in ("StatefulSet", "Job", "Pod")]
    assert {one["kind"] for one in owners} == {"StatefulSet", "Job", "Pod"}
    return [(title(one), one["spec"].get("template", one)) for one in owners]


def names_and_labels(helm: Path) -> Iterator[str]:
    """A version as Flux makes it, and a release and a namespace that YAML would read as numbers."""
    with tempfile.TemporaryDirectory() as directory:
        package = [helm, "package", CHART, "--version", "0.5.0+" + 64 * "a", "--destination", directory]
        subprocess.run(package, check=True, stdout=subprocess.DEVNULL)
        (archive,) = Path(directory).iterdir()
        for values in ("secure", "encrypted", "monitoring", "load-balancers", "platform"):
            arguments = ["--namespace", "123", "--set", "fullnameOverride=mq", "--values", str(VALUES / f"{values}.yaml")]
            for one in render(helm, "456", archive, *arguments):
                if any(item.get("namespace") != "123" for item in [one["metadata"], *one.get("subjects", [])]):
                    yield f'{title(one)}: the namespace is not the string "123"'
                for key, value in one["metadata"].get("labels", {}).items():
                    if not (isinstance(value, str) and LABEL_VALUE.fullmatch(value)):
                        yield f"{title(one)}: {value!r} is not a valid value of the label {key}"


def pod_settings(helm: Path) -> Iterator[str]:
    path = VALUES / "platform.yaml"
    wanted = yaml.safe_load(path.read_text())["jobs"]
    objects = render(helm, "mq", CHART, "--values", path)
    for job in (one for one in objects if one["kind"] == "Job"):
        if not wanted["annotations"].items() <= job["metadata"]["annotations"].items():
            yield f"{title(job)}: lacks jobs.annotations"
    for name, pod in pods(objects):
        spec, metadata = pod["spec"], pod["metadata"]
        containers = spec["containers"] + spec.get("initContainers", [])
        present = {
            "ids.fromPlatform": not any(key in spec["securityContext"] for key in IDS),
            "nodeSelector": spec.get("nodeSelector") == wanted["nodeSelector"],
            "tolerations": spec.get("tolerations") == wanted["tolerations"],
            "podAnnotations": wanted["podAnnotations"].items() <= metadata.get("annotations", {}).items(),
            "podLabels": wanted["podLabels"].items() <= metadata["labels"].items(),
            "extraEnv": all(wanted["extraEnv"][0] in one["env"] for one in containers),
            "extraVolumeMounts": all(wanted["extraVolumeMounts"][0] in one.get("volumeMounts", []) for one in containers),
            "extraVolumes": wanted["extraVolumes"][0] in spec.get("volumes", []),
        }
        yield from (f"{name}: {setting} has no effect" for setting, is_present in present.items() if not is_present)


def chosen_ids(helm: Path) -> Iterator[str]:
    """Helm reads the numbers of a values file as floats, and would print these with an exponent."""
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as values:
        values.write("ids: { user: 1000680000, group: 0 }")
        values.flush()
        objects = render(helm, "mq", CHART, "--values", values.name)
    for name, pod in pods(objects):
        ids = [pod["spec"]["securityContext"].get(key) for key in IDS]
        if ids != [1000680000, 0, 0]:
            yield f"{name}: has the ids {ids} instead of ids.user and ids.group"
