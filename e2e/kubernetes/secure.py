"""The main scenario: a secure install with declared topics and users, and what operators do to it."""

import json
import socket
import subprocess

import manual
import pods
import volumes
from admin_api import forwarded, secret
from clients import TOPIC, declarations
from cluster import is_local
from common import Document, expect, run, until
from release import NAME, merged
from trial import Scenario, Sends, Step, Trial

GITOPS = "kubernetes-gitops.md"


def install(trial: Trial) -> None:
    release = trial.release
    release.shell(manual.command(GITOPS, "create secret generic shop-password"))
    example = manual.values(GITOPS, "passwordSecret")
    declared, trial.credentials = declarations(release, [])
    values = merged(example, {key: example[key] + items for key, items in declared.items()})
    if is_local():
        define_monitoring_kinds()
        values["monitoring"] = {"enabled": True}
    notes = release.upgrade(values)
    expect("port-forward" in notes, f"Helm does not say how to reach the admin API: {notes}")
    release.await_health()
    trial.start_clients()


def define_monitoring_kinds() -> None:
    """The kinds of the Prometheus operator, without the operator, so that the chart's objects can be created."""
    for kind in ("ServiceMonitor", "PrometheusRule"):
        group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec: Document = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}}
        spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        definition = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec}
        run("kubectl", "apply", "--filename", "-", text=json.dumps({**definition, "metadata": {"name": f"{plural}.{group}"}}))


def helm_test(trial: Trial) -> None:
    trial.release.shell(manual.command("kubernetes.md", "helm test"))


def check_declarations(trial: Trial) -> None:
    release = trial.release
    shop = f"shop:{secret(release, 'shop-password', 'password')}"
    with forwarded(release) as api:
        expect(len(api.document("/v1/topics/orders/queues")["queues"]) == 12, "`orders` does not have 12 queues")
        billing = api.document("/v1/consumer-groups/billing")
        expect(billing["max_retries"] == 5, f"`billing` lacks its settings: {billing}")
        for credentials, status in (("", 401), ("shop:wrong", 401), (shop, 403)):
            found = api.request("/v1/users", credentials=credentials)
            expect(found[0] == status, f"the list of users should be refused with {status}: {found}")
        plain = subprocess.run(["curl", "--silent", "--fail", f"http://localhost:{api.port}/healthz"], check=False)
        expect(plain.returncode != 0, "the admin API accepts plaintext")


def change_declarations(trial: Trial) -> None:
    """The upgrade must keep the pods and the generated Secrets."""
    release = trial.release

    def generated() -> list[Document]:
        return [release.get("secret", f"{NAME}-{name}")["data"] for name in ("admin", "key", "ca", "server-tls", "peers-tls")]

    before = release.pod_ids(), generated()
    release.upgrade({"topics": [*release.values["topics"], {"name": "declared-later", "queues": 2}]})
    expect(len(release.admin("queues", "declared-later")["queues"]) == 2, "the new topic does not have 2 queues")
    expect((release.pod_ids(), generated()) == before, "the upgrade replaced pods or generated Secrets")


def use_cli(trial: Trial) -> None:
    release = trial.release
    output = release.shell(manual.block("kubernetes.md", "flotilla()"))
    expect("hello" in output.splitlines()[-1], f"the message did not come back: {output}")
    release.shell(f"{manual.command('kubernetes.md', 'flotilla()')}\n{manual.command('kubernetes.md', '--password-file -')}")
    with forwarded(release) as api:
        found = api.request("/v1/users", credentials="shop:s3cret")
        expect(found[0] == 403, f"the new password should authenticate `shop`, which may not list users: {found}")
    # Sets the declared password again.
    release.upgrade({})


def change_admin_password(trial: Trial) -> None:
    """Commands work in every pod afterwards, without a restart. All later steps use the new password."""
    release = trial.release
    pods, old = release.pod_ids(), secret(release, f"{NAME}-admin", "password")
    release.shell(manual.block("kubernetes-security.md", "user update admin"))
    with forwarded(release) as api:
        until("the old password is refused", lambda: api.request("/v1/users", credentials=f"admin:{old}")[0] == 401, seconds=30)
    for component in ("node", "controller"):
        for pod in release.pod_names(component):
            # The kubelet updates a mounted Secret within its sync period, a minute or two.
            release.shell(f"for _ in $(seq 30); do kubectl exec {pod} -- flotilla user list && exit; sleep 10; done; exit 1")
    expect(release.pod_ids() == pods, "a pod was replaced")


def use_http(trial: Trial) -> str:
    release = trial.release
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    # A reader sees that the port is forwarded before typing the next command.
    forward = f" {port}:9880 > forward.log 2>&1 &\ntrap 'kill $!' EXIT\nuntil [ -s forward.log ]; do sleep 1; done"
    script = manual.block("kubernetes.md", "port-forward").replace("localhost:9880", f"localhost:{port}")
    output = release.shell(script.replace(" 9880 &", forward))
    groups, end = json.JSONDecoder().raw_decode(output)
    leaders = {group["name"]: group["leader"] for group in groups["items"]}
    queues = json.loads(output[end:])["queues"]
    expect(set(leaders.values()) <= set(release.pod_names("node")), f"not all leaders are nodes: {leaders}")
    expect({queue["group"] for queue in queues} == set(leaders), f"the queues are not on all of {leaders}: {queues}")
    with forwarded(release) as api:
        expect(f"{NAME}-node-0" in api.text("/"), "the console does not list the nodes")
    return f"leaders: {leaders}"


def read_lag(trial: Trial) -> None:
    """What KEDA reads."""
    release = trial.release
    # The group gets an offset in a few of the 12 queues, and has no member afterwards.
    release.flotilla("produce", "--topic", "orders", "--body", "read")
    release.flotilla("consume", "--topic", "orders", "--group", "billing", "--from", "first", "--idle", "5")
    release.flotilla("produce", "--topic", "orders", "--body", "waits", "--count", "7")
    with forwarded(release) as api:
        until("a lag of 7", lambda: api.document("/v1/consumer-groups/billing")["lag"] == 7, seconds=120)


def scrape(trial: Trial) -> None:
    """With the credentials that the ServiceMonitor names."""
    release = trial.release
    references = release.get("servicemonitor", NAME)["spec"]["endpoints"][0]["basicAuth"]
    credentials = ":".join(secret(release, **references[part]) for part in ("username", "password"))
    for target in (f"pod/{NAME}-node-0", f"pod/{NAME}-controller-0"):
        with forwarded(release, target) as api:
            for method, path, status in (("GET", "/metrics", 200), ("DELETE", f"/v1/topics/{TOPIC}", 403)):
                found = api.request(path, method, credentials)
                expect(found[0] == status, f"{method} {path} on {target} should return {status} to Prometheus: {found}")


SCENARIO = Scenario(
    "secure",
    install,
    [
        Step("helm test", Sends.MUST_SUCCEED, helm_test),
        Step("declared topics and users", Sends.MUST_SUCCEED, check_declarations),
        Step("declarations changed", Sends.MUST_SUCCEED, change_declarations),
        Step("commands in a pod", Sends.MUST_SUCCEED, use_cli),
        Step("admin password changed", Sends.MUST_SUCCEED, change_admin_password),
        Step("leaders and queues over HTTP", Sends.MUST_SUCCEED, use_http),
        Step("lag for an autoscaler", Sends.MUST_SUCCEED, read_lag),
        Step("Prometheus is read-only", Sends.MUST_SUCCEED, scrape, needs_local_cluster=True),
        *pods.KILLS,
        *volumes.ON_THREE_NODES,
        *pods.GROW,
        *volumes.ON_FIVE_NODES,
        *pods.SHRINK,
        *pods.UPGRADES,
    ],
)
