"""Short scenarios that need another kind of install than the main one."""

import dataclasses
import json

import manual
from clients import declarations
from cluster import BY_NODE_PORTS, LOCAL_HOST_ADDRESS
from common import expect, run, until
from pods import refused_upgrade
from release import NAME, RELEASE, Release
from trial import Scenario, Sends, Step, Trial

SECURITY = "kubernetes-security.md"
# As on OpenShift: a user that the image does not know, in group 0.
ARBITRARY_IDS = {"user": 1000680000, "group": 0}


def own_secrets(release: Release) -> dict[str, dict[str, object]]:
    """Creates Secrets as a user would. Like an ACME issuer's, the certificate's has no `ca.crt`. Returns their values."""
    release.shell(manual.block(SECURITY, "create secret generic mq-key"))
    names = f"DNS:{NAME}.{release.namespace}.svc.cluster.local,IP:127.0.0.1"
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
    release.shell(
        f"""openssl req -x509 {key} -subj /CN=issuer -keyout issuer.key -out issuer.crt
        openssl req -x509 {key} -subj /CN=mq -CA issuer.crt -CAkey issuer.key -keyout tls.key -out tls.crt \\
            -addext basicConstraints=critical,CA:FALSE -addext subjectAltName={names}
        kubectl create secret tls mq-tls --cert tls.crt --key tls.key"""
    )
    auth = {"enabled": True, "keySecret": "mq-key", "userSecret": "mq-admin"}
    return {"auth": auth, "tls": {"mode": "enforcing", "secret": "mq-tls"}}


def install_open(trial: Trial) -> None:
    trial.release.upgrade({"nodes": 1, "controllers": 1, "replicas": 1})
    trial.release.await_health()


def is_secured(release: Release) -> bool:
    configuration = release.get("configmap", f"{NAME}-node")["data"]["broker.toml"]
    return "enabled = true" in configuration and 'mode = "enforcing"' in configuration


def reopen(trial: Trial) -> str:
    """An upgrade that secures the cluster rolls out, but passes Helm's timeout. Helm then reuses the open values."""
    release = trial.release
    secured = own_secrets(release)
    # The timeout also applies to each job, so the upgrade must not have any.
    release.failed_upgrade(secured, "--timeout 1s --no-hooks")
    release.await_health()
    expect(is_secured(release), "the upgrade that timed out did not roll out")
    before = release.pod_ids()
    refusal = release.shell(f"helm upgrade {RELEASE} charts/flotilla --reset-then-reuse-values --set nodes=1", fails=True)
    expect("less secure" in refusal, f"the refusal does not give the reason: {refusal}")
    expect(is_secured(release) and release.pod_ids() == before, "the refused upgrade changed the cluster")
    confirmation = refused_upgrade(release, {}).split()[-1]
    release.upgrade({}, f"--set {confirmation}")
    expect(not is_secured(release), f"{confirmation} had no effect")
    return f"refused until {confirmation}"


def install_external(trial: Trial) -> None:
    """The clients' rules admit only their own address, which nodes see only with the traffic policy `Local`."""
    release = trial.release
    trial.cluster = dataclasses.replace(trial.cluster, outside=BY_NODE_PORTS)
    declared, trial.credentials = declarations(release, [LOCAL_HOST_ADDRESS])
    external = manual.values("kubernetes.md", "type: NodePort")
    external["external"]["trafficPolicy"] = "Local"
    release.upgrade({**own_secrets(release), **declared, **external})
    release.await_health()
    trial.start_clients()


def run_jobs(trial: Trial) -> None:
    """An upgrade of the controllers runs the jobs before and after it, which must verify the certificate."""
    trial.release.upgrade({"controller": {"podAnnotations": {"upgrade": "one"}}})
    trial.release.shell(manual.command("kubernetes.md", "helm test"))


def install_template(trial: Trial) -> None:
    release = trial.release
    release.write_values({"topics": [{"name": "orders", "queues": 3}]})
    release.shell(in_namespace(release, manual.block("kubernetes-gitops.md", "--no-hooks")))
    release.await_health()


def in_namespace(release: Release, script: str) -> str:
    """The context selects no namespace, so the objects must name theirs."""
    return f"kubectl config set-context --current --namespace default\n{script.replace('messaging', release.namespace)}"


def check_template(trial: Trial) -> str:
    release = trial.release
    machines = json.loads(run("kubectl", "get", "nodes", "--output", "json"))["items"]
    zone = {machine["metadata"]["name"]: machine["metadata"]["labels"]["topology.kubernetes.io/zone"] for machine in machines}
    expected = {pod["metadata"]["name"]: zone[pod["spec"]["nodeName"]] for pod in release.pods("node")}
    found = {node["node"]: node["zone"] for node in release.admin("nodes")["items"]}
    expect(found == expected, f"the nodes should be in the zones {expected}, not {found}")
    release.shell(in_namespace(release, manual.block("kubernetes-gitops.md", "templates/apply.yaml")))
    until("the declared topic", lambda: release.admin("topics", "orders"))
    return f"zones: {sorted(found.values())}"


def install_restricted(trial: Trial) -> None:
    """With `secure`, the user must also read the mounted Secrets. The declarations run a job as that user."""
    declared = {"topics": [{"name": "orders"}], "consumerGroups": [{"name": "readers", "limits": {"bytes": 1 << 20}}]}
    trial.release.upgrade({"secure": True, "ids": ARBITRARY_IDS, **declared})
    trial.release.await_health()


def check_restricted(trial: Trial) -> str:
    release = trial.release
    refusal = release.shell("kubectl run unconfined --image unused --dry-run=server", fails=True)
    expect('violates PodSecurity "restricted' in refusal, f"the namespace does not enforce `restricted`: {refusal}")
    for pod in release.get("pods")["items"]:
        context = pod["spec"]["securityContext"]
        ids = {"user": context.get("runAsUser"), "group": context.get("runAsGroup")}
        expect(ids == ARBITRARY_IDS, f"{pod['metadata']['name']} runs as {ids}")
    release.shell(manual.command("kubernetes.md", "helm test"))
    release.flotilla("produce", "--topic", "orders", "--body", "hello")
    reader = ("--group", "readers", "--from", "first", "--count", "1", "--idle", "60", "--format", "body")
    received = release.flotilla("consume", "--topic", "orders", *reader)
    expect(received.strip() == "hello", f"consumed {received!r} instead of the message")
    return f"user {ARBITRARY_IDS['user']}"


SCENARIOS = [
    Scenario("reopening", install_open, [Step("refused after a timeout", Sends.MUST_SUCCEED, reopen)]),
    Scenario(
        "external",
        install_external,
        [Step("jobs without ca.crt", Sends.MUST_SUCCEED, run_jobs, needs_local_cluster=True)],
    ),
    Scenario(
        "template",
        install_template,
        [Step("zones, namespace and topics", Sends.MUST_SUCCEED, check_template, needs_local_cluster=True)],
    ),
    Scenario("restricted", install_restricted, [Step("arbitrary user id", Sends.MUST_SUCCEED, check_restricted)]),
]
