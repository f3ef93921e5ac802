"""The upgrade from the previous release, with its chart and its values file, and rollbacks to it."""

import manual
import yaml  # type: ignore[import-untyped]
from clients import TOPICS
from common import ROOT, expect
from release import NAME, image_values, merged, upgrade_command
from trial import Scenario, Sends, Step, Trial

COMMIT = "f2888ef"


def install(trial: Trial) -> None:
    release = trial.release
    release.shell(f"mkdir previous && git -C '{ROOT}' archive {COMMIT} charts/flotilla | tar -x -C previous")
    released = yaml.safe_load((release.directory / "previous/charts/flotilla/values.yaml").read_text())
    release.values = merged(released, release.values)
    release.write_values(image_values(trial.cluster.previous_image))
    release.shell(upgrade_command().replace("charts/flotilla", "previous/charts/flotilla"))
    release.await_health()
    for topic in TOPICS:
        kind = ["--type", topic["type"]] if "type" in topic else []
        release.admin("topics", topic["name"], "--put", "--queues", str(topic["queues"]), *kind)
    trial.start_clients()


def images(trial: Trial) -> set[str]:
    pods = [*trial.release.pods("node"), *trial.release.pods("controller")]
    return {pod["spec"]["containers"][0]["image"] for pod in pods}


def upgrade(trial: Trial) -> None:
    if images(trial) != {trial.cluster.image}:
        trial.release.upgrade(image_values(trial.cluster.image))
    expect(images(trial) == {trial.cluster.image}, f"the pods run {images(trial)}")


def rollback_command(revision: int) -> str:
    return manual.command("kubernetes.md", "helm rollback").replace("REVISION", str(revision))


def roll_back(trial: Trial) -> None:
    upgrade(trial)
    trial.release.shell(rollback_command(1))
    expect(images(trial) == {trial.cluster.previous_image}, f"the pods run {images(trial)}")


def finish(trial: Trial) -> None:
    upgrade(trial)
    trial.release.await_health()
    trial.release.flotilla("admin", "upgrade", "--finish")


def refused_rollback(trial: Trial) -> str:
    finish(trial)
    release = trial.release
    before = release.pod_ids()
    # The job may retry for minutes, but gives the reason at once.
    release.shell(f"{rollback_command(1)} --timeout 90s", fails=True)
    expect(release.pod_ids() == before, f"a refused rollback changed pods: {before}, then {release.pod_ids()}")
    log = release.kubectl("logs", f"job/{NAME}-scale-before-rollback").strip()
    expect("feature level" in log, f"the refusal does not give the reason: {log}")
    release.shell(manual.command("kubernetes.md", "status=pending-rollback"))
    release.upgrade({})
    return log.splitlines()[-1]


SCENARIO = Scenario(
    "previous",
    install,
    [
        Step("upgrade", Sends.MUST_SUCCEED, upgrade),
        Step("rollback", Sends.MUST_SUCCEED, roll_back),
        Step("upgrade finished", Sends.MUST_SUCCEED, finish),
        Step("late rollback refused", Sends.MUST_SUCCEED, refused_rollback),
    ],
)
