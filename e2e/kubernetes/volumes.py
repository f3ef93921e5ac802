"""Steps that replace the volume of one node, also on a machine that holds another replica."""

import contextlib
from collections.abc import Iterator

import manual
from admin_api import forwarded
from common import expect, until
from pods import on_nodes
from release import NAME, Release, is_serving
from trial import Sends, Step, Trial

PAGE = "kubernetes-failures.md"
# The pod in the manual's commands.
POD = f"{NAME}-node-1"
GAUGE = "flotilla_raft_groups_badly_spread"


def machines(release: Release) -> dict[str, str]:
    return {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in release.pods("node")}


def badly_spread(release: Release) -> list[str]:
    """The Raft groups with two replicas on one machine, by Kubernetes' account of the pods."""
    machine = machines(release)
    used = {group["name"]: [machine[member["node"]] for member in group["members"]] for group in release.admin("groups")["items"]}
    return [name for name, of_group in used.items() if len(set(of_group)) < len(of_group)]


def replace(release: Release, pod: str, script: str) -> None:
    replace_all(release, [pod], script)


def replace_all(release: Release, pods: list[str], script: str) -> None:
    """Runs the manual's script for each pod, and waits until all have new volumes."""

    def claim(pod: str) -> str:
        return str(release.get("pvc", f"data-{pod}")["metadata"]["uid"])

    before = {pod: claim(pod) for pod in pods}
    release.shell("\n".join(script.replace(POD, pod) for pod in pods))
    until(f"new volumes of {pods}", lambda: all(claim(pod) != before[pod] and is_serving(release.get("pod", pod)) for pod in pods))
    release.await_health()


@contextlib.contextmanager
def displaced(release: Release, pod: str) -> Iterator[str]:
    """Replaces a pod's volume while its machine is cordoned. Yields that machine."""
    machine = machines(release)[pod]
    try:
        replace(release, pod, manual.block(PAGE, "kubectl cordon").replace("MACHINE", machine))
        yield machine
    finally:
        release.kubectl("uncordon", machine)


def await_report(release: Release, groups: int) -> None:
    with forwarded(release, f"pod/{NAME}-controller-0") as api:
        until(f"{GAUGE} = {groups}", lambda: api.gauge(GAUGE) == groups, seconds=120)
        warns = "One failure can stop two replicas" in api.text("/")
        expect(warns == (groups > 0), f"the console's warning does not match {groups} badly spread Raft groups")


def replacement_commands() -> str:
    """The manual's commands for a lost volume whose machine is up."""
    return "\n".join(line for line in manual.block(PAGE, "kubectl cordon").splitlines() if "cordon" not in line)


def lose_volume(trial: Trial) -> None:
    replace(trial.release, POD, replacement_commands())


def share_a_machine(trial: Trial) -> str:
    """With as many nodes as replicas, the cluster can only report it, and the pod must move."""
    release = trial.release
    await_report(release, 0)
    with displaced(release, POD) as machine:
        shared = badly_spread(release)
        expect(shared, f"{POD} should share a machine: {machines(release)}")
        await_report(release, len(shared))
        replace(release, POD, manual.block(PAGE, "kubectl uncordon").replace("MACHINE", machine))
    expect(not badly_spread(release), f"{POD} did not return to a free machine: {machines(release)}")
    await_report(release, 0)
    return f"{shared} were reported until the pod moved"


def spread_again(trial: Trial) -> str:
    """The pod's old machine has another node, which can take over its replicas."""
    release = trial.release
    before = machines(release)
    pod = next(pod for pod, machine in before.items() if list(before.values()).count(machine) > 1)
    with displaced(release, pod):
        until("replicas on separate machines", lambda: not badly_spread(release) and release.is_healthy(), pause=5)
        await_report(release, 0)
    return f"{pod} went from {before[pod]} to {machines(release)[pod]}"


ON_THREE_NODES = [
    Step("a volume lost", Sends.MAY_FAIL, lose_volume),
    Step("shared machine reported", Sends.MAY_FAIL, on_nodes(3, share_a_machine), needs_local_cluster=True),
]
ON_FIVE_NODES = [Step("replicas spread again", Sends.MAY_FAIL, on_nodes(5, spread_again), needs_local_cluster=True)]
