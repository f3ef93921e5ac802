"""The manual's trial install grows to three of everything, loses volumes, and changes its controllers again."""

import manual
import volumes
from clients import TOPICS
from common import expect, until
from previous import rollback_command
from release import NAME, Release
from trial import Scenario, Sends, Step, Trial

TRIAL = {"nodes": 1, "controllers": 1, "replicas": 1}
GROWN = {"nodes": 3, "controllers": 3, "replicas": 3}


def install(trial: Trial) -> None:
    trial.release.upgrade({**TRIAL, "topics": TOPICS})
    trial.release.await_health()
    trial.start_clients()


def await_safety(release: Release) -> None:
    until("`admin health --strict`", lambda: release.admin("health", "--strict"))


def expect_voters(release: Release, count: int) -> None:
    listed = release.admin("controllers")["items"]
    voters = [one["node"] for one in listed if one["voter"] and one["alive"] and not one["leaving"]]
    wanted = [f"{NAME}-controller-{number}" for number in range(count)]
    expect(voters == wanted and len(listed) == count, f"{wanted} should be the voters: {listed}")


def grow(trial: Trial) -> None:
    """Does nothing if an earlier step has grown the cluster."""
    release = trial.release
    if any(release.values[key] != count for key, count in GROWN.items()):
        release.upgrade(GROWN)
    await_safety(release)
    expect_voters(release, 3)
    replicas = {group["name"]: len(group["members"]) for group in release.admin("groups")["items"]}
    expect(set(replicas.values()) == {3}, f"the strict check passes with these replicas: {replicas}")


def lose_volumes(trial: Trial) -> str:
    """Both at once, and those of the trial install, which held the only copies."""
    grow(trial)
    release = trial.release
    pods = [f"{NAME}-node-0", f"{NAME}-controller-0"]
    cluster_id = release.admin("cluster")["id"]
    volumes.replace_all(release, pods, volumes.replacement_commands())
    await_safety(release)
    expect_voters(release, 3)
    expect(release.admin("cluster")["id"] == cluster_id, "the empty controller has started another cluster")
    trial.await_progress()
    trial.stop_producers()
    trial.stop_clients()
    stored = trial.check_stored()
    trial.start_clients()
    return f"all {stored} acknowledged messages are stored"


def shrink_and_roll_back(trial: Trial) -> None:
    """The controllers return with the volumes that they had when they were removed."""
    grow(trial)
    release = trial.release
    revision, values, before = release.revision(), release.values, release.pod_ids()
    release.upgrade({"controllers": 1})
    expect_voters(release, 1)
    release.await_health()
    expect(release.pod_ids().items() <= before.items(), f"other pods were replaced: {before}, then {release.pod_ids()}")
    release.admin("topics", "with-one-controller", "--put")
    release.shell(rollback_command(revision))
    release.values = values
    await_safety(release)
    expect_voters(release, 3)


def five_and_roll_back(trial: Trial) -> None:
    grow(trial)
    release = trial.release
    revision, values = release.revision(), release.values
    release.upgrade({"controllers": 5})
    expect_voters(release, 5)
    release.shell(rollback_command(revision))
    release.values = values
    expect_voters(release, 3)


def refused_rollback(trial: Trial) -> str:
    """One node cannot hold three replicas, so the rollback must leave the controllers alone too."""
    grow(trial)
    release = trial.release
    release.await_health()
    before = release.pod_ids()
    release.shell(f"{rollback_command(1)} --timeout 90s", fails=True)
    log = release.kubectl("logs", f"job/{NAME}-scale-before-rollback").strip()
    expect("nodes would be left" in log, f"the refusal does not give the reason: {log}")
    expect(release.pod_ids() == before, f"a refused rollback changed pods: {before}, then {release.pod_ids()}")
    expect_voters(release, 3)
    release.shell(manual.command("kubernetes.md", "status=pending-rollback"))
    return log.splitlines()[-1]


SCENARIO = Scenario(
    "growth",
    install,
    [
        Step("three of everything", Sends.MUST_SUCCEED, grow),
        Step("two volumes lost", Sends.MAY_FAIL, lose_volumes),
        Step("one controller, and back", Sends.MUST_SUCCEED, shrink_and_roll_back),
        Step("five controllers, and back", Sends.MUST_SUCCEED, five_and_roll_back),
        Step("rollback to the trial refused", Sends.MUST_SUCCEED, refused_rollback),
    ],
)
