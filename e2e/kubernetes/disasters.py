"""The disasters of the runbook, each under load and ended by the runbook's commands."""

import subprocess
import time
from pathlib import Path

import manual
from admin_api import secret
from clients import declarations, missing_messages
from cluster import LOCAL_KUBECONFIG, is_local
from common import Document, expect, until
from release import NAME, RELEASE, Release, is_ready, selector, start_pod
from trial import Scenario, Sends, Step, Trial

RUNBOOK = "disaster-recovery.md"
# Every replica has a message that was acknowledged this long ago.
REPLICATED_SECONDS = 10
# Long enough for a message to every queue.
SEND_AFTER_RECOVERY_SECONDS = 5


def install(trial: Trial) -> None:
    release = trial.release
    declared, trial.credentials = declarations(release, [])
    release.upgrade({"secure": True, **declared, **(backup_values(release) if is_local() else {})})
    release.await_health()
    trial.start_clients()


def backup_values(release: Release) -> Document:
    """Creates a volume that all machines of local.py share."""
    directory = Path(LOCAL_KUBECONFIG).with_name(f"backups-{release.namespace}")
    directory.mkdir()
    directory.chmod(0o777)
    shared = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    volume = {**shared, "capacity": {"storage": "1Gi"}, "hostPath": {"path": str(directory)}}
    claim = {**shared, "resources": {"requests": {"storage": "1Gi"}}, "volumeName": directory.name}
    release.create({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": directory.name}, "spec": volume})
    release.create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": claim})
    storage = {"url": "file:///backups", "volume": {"persistentVolumeClaim": {"claimName": "backups"}}}
    # On a busy machine no restore point would fit into the default pause.
    return {"storage": storage, "backup": {"enabled": True, "pauseMax": "1s"}}


def runbook(release: Release, containing: str) -> str:
    """Runs a block of the runbook, with its definition of `flotilla`."""
    return release.shell(manual.block(RUNBOOK, "flotilla()") + manual.block(RUNBOOK, containing))


def lose_two_node_volumes(trial: Trial) -> str:
    release = trial.release
    replicated = trial.acknowledged()
    time.sleep(REPLICATED_SECONDS)
    runbook(release, "kubectl delete pvc data-mq-flotilla-node-1")

    def is_reported() -> bool:
        nodes = release.admin("nodes", component="controller")["items"]
        problems = " ".join(release.admin("cluster", component="controller")["problems"])
        are_back = all(pod["status"]["phase"] == "Running" for pod in release.pods("node")) and all(n["alive"] for n in nodes)
        return are_back and "flotilla cluster recover" in problems

    until("the report of a lost quorum", is_reported)
    runbook(release, "flotilla cluster recover --accept-data-loss")
    at_risk = trial.acknowledged()
    release.await_health()
    # The consumers that ran through the recovery must receive what is sent after the offset gap.
    trial.await_progress()
    time.sleep(SEND_AFTER_RECOVERY_SECONDS)
    trial.stop_producers()
    lost = missing_messages(release, at_risk)
    trial.lost |= lost.difference(*replicated.values())
    trial.stop_clients()
    count = trial.check_stored()
    trial.start_clients()
    return f"{len(lost)} of {count} messages had not reached the survivor"


def await_refusal(release: Release, reason: str) -> None:
    def refuses() -> bool:
        pods = release.pods("controller")
        return not any(map(is_ready, pods)) and any(reason in release.kubectl("logs", pod["metadata"]["name"]) for pod in pods)

    until(f"controllers that are not ready and log `{reason}`", refuses)


def rebuild_controllers(trial: Trial, reason: str, cluster_id: str, topic: str) -> None:
    """`topic` is not declared in the values, so only the nodes' metadata can bring it back."""
    release = trial.release
    await_refusal(release, reason)
    runbook(release, "restore.fromNodes=true")
    release.await_health()
    expect(release.admin("cluster", component="controller")["id"] == cluster_id, "the cluster has another id")
    release.admin("topics", topic, component="controller")
    release.admin("topics", f"{topic}-after", "--put")
    # A node that belongs to another cluster than the controllers would not start again.
    release.delete(f"{NAME}-node-0")


def lose_controller_volumes(trial: Trial) -> None:
    release = trial.release
    cluster_id = release.admin("cluster")["id"]
    release.admin("topics", "before-the-loss", "--put")
    release.kubectl("delete", "pvc", "--selector", selector("controller"), "--wait=false")
    release.delete(*release.pod_names("controller"), force=True)
    rebuild_controllers(trial, "belong to an existing cluster", cluster_id, "before-the-loss")


def on_stopped_controllers(trial: Trial, script: str, inputs: dict[str, bytes]) -> dict[str, bytes]:
    """Runs a script in the root of each controller's volume. Its input and output are by the name of the pod."""
    release = trial.release
    pods = release.pod_names("controller")
    release.kubectl("scale", "statefulset", f"{NAME}-controller", "--replicas=0")
    until("stopped controllers", lambda: not release.pods("controller"))
    outputs = {}
    for pod in pods:
        container = {"name": "shell", "image": trial.cluster.helper, "command": ["sleep", "3600"], "workingDir": "/data"}
        mounts = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": f"data-{pod}"}}]
        start_pod(release, f"copy-{pod}", {"containers": [container | mounts], "volumes": volumes})
        command = ["kubectl", "--namespace", release.namespace, "exec", "--stdin", f"copy-{pod}", "--", "sh", "-c", script]
        outputs[pod] = subprocess.run(command, input=inputs.get(pod, b""), stdout=subprocess.PIPE, check=True).stdout
    release.kubectl("delete", "pod", *(f"copy-{pod}" for pod in pods))
    release.kubectl("scale", "statefulset", f"{NAME}-controller", f"--replicas={len(pods)}")
    return outputs


def restore_old_controllers(trial: Trial) -> None:
    release = trial.release
    cluster_id = release.admin("cluster")["id"]
    copies = on_stopped_controllers(trial, "tar -c controller*", {})
    release.await_health()
    release.admin("topics", "after-the-copy", "--put")
    on_stopped_controllers(trial, "rm -r controller* && tar -x", copies)
    rebuild_controllers(trial, "the metadata went backwards", cluster_id, "after-the-copy")


def restore_backup(trial: Trial) -> str:
    release = trial.release
    trial.stop_clients()
    cluster_id = release.admin("cluster")["id"]
    point = until("a restore point", lambda: release.admin("backups", "--now"))
    kept = {f"{NAME}-key": ["key"], f"{NAME}-admin": ["username", "password"]}
    copies = {name: {key: secret(release, name, key) for key in keys} for name, keys in kept.items()}
    release.shell(f"helm uninstall {RELEASE}")
    of_release = ["--selector", f"app.kubernetes.io/instance={RELEASE}"]
    release.kubectl("delete", "pods", *of_release, "--force", "--grace-period=0")
    release.kubectl("delete", "pvc,secrets", *of_release)
    for name, data in copies.items():
        release.create({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
    release.shell(manual.block(RUNBOOK, "restore.clusterId").replace("CLUSTER_ID", cluster_id))
    runbook(release, "flotilla restore status --wait")
    runbook(release, "flotilla restore finish")
    release.await_health()
    count = trial.check_stored()
    trial.start_clients()
    return f"restore point {point['id']} had all {count} messages"


SCENARIO = Scenario(
    "disasters",
    install,
    [
        Step("two node volumes lost", Sends.MAY_FAIL, lose_two_node_volumes),
        Step("all controller volumes lost", Sends.MUST_SUCCEED, lose_controller_volumes),
        Step("controllers from an old copy", Sends.MUST_SUCCEED, restore_old_controllers),
        Step("backup restored", Sends.MAY_FAIL, restore_backup, needs_local_cluster=True),
    ],
)
