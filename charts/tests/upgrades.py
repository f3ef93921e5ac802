"""Checks what the chart renders when Helm can see a cluster. `Api` answers as Kubernetes' API does. Run by `check.py`."""

import base64
import copy
import http.server
import json
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

import yaml  # type: ignore[import-untyped]

HERE = Path(__file__).resolve().parent
CHART = HERE.parent / "flotilla"
RELEASES = HERE.parent.parent / "e2e/fixtures/releases"
# What a new install must set to equal an upgrade with a release's values. Without `service.podNames`, gRPC routes keep the
# addresses that 0.2.0 gave them.
RELEASED_DEFAULTS = {"c2fd885": ["service.podNames=false"], "cfbff32": [], "f2888ef": []}
NEW_IMAGE = "image.digest=sha256:" + 64 * "0"

# Objects by kind and by name without the release's prefix.
Objects = dict[tuple[str, str], Any]


def plural(kind: str) -> str:
    return kind.lower().replace("policy", "policie") + "s"


class Api(http.server.BaseHTTPRequestHandler):
    """What Helm asks for before it renders: which kinds there are, lists, and single objects."""

    objects: ClassVar[Objects] = {}
    kinds: ClassVar[dict[str, list[str]]] = {
        "/api/v1": ["Node", "Service", "ConfigMap", "PersistentVolumeClaim", "Secret", "ServiceAccount"],
        "/apis/apps/v1": ["StatefulSet"],
        "/apis/policy/v1": ["PodDisruptionBudget"],
        "/apis/networking.k8s.io/v1": ["NetworkPolicy"],
        "/apis/cert-manager.io/v1": ["Certificate", "Issuer"],
        "/apis/monitoring.coreos.com/v1": ["PrometheusRule", "ServiceMonitor"],
    }

    def do_GET(self) -> None:
        answer = self.answer(self.path.partition("?")[0])
        missing = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404}
        body = json.dumps(answer or missing).encode()
        self.send_response(200 if answer else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def answer(self, path: str) -> Any:
        if path in self.kinds:
            listed = [
                {"name": plural(kind), "kind": kind, "namespaced": kind != "Node", "verbs": ["get", "list"]}
                for kind in self.kinds[path]
            ]
            return {"kind": "APIResourceList", "groupVersion": path.split("/", 2)[2], "resources": listed}
        for (kind, _), one in self.objects.items():
            if path.endswith(f"/{plural(kind)}/{one['metadata']['name']}"):
                return one
        names = [group.split("/")[2] for group in self.kinds if "/apis/" in group]
        groups = [{"name": name, "versions": [{"groupVersion": f"{name}/v1", "version": "v1"}]} for name in names]
        return {
            "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
            "/api": {"kind": "APIVersions", "versions": ["v1"]},
            "/apis": {"kind": "APIGroupList", "groups": groups},
            "/api/v1/nodes": {"kind": "NodeList", "apiVersion": "v1", "items": []},
            "/api/v1/namespaces/messaging/serviceaccounts": {"kind": "ServiceAccountList", "apiVersion": "v1", "items": []},
        }.get(path)

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Helm:
    def __init__(self, program: Path, port: int) -> None:
        self.command = [str(program), "template", "mq", "--namespace", "messaging", "--dry-run=server", "--is-upgrade"]
        self.command += ["--disable-openapi-validation", "--kube-apiserver", f"http://127.0.0.1:{port}", "--kube-token", "none"]

    def run(self, live: Objects, *changes: str, chart: Path = CHART) -> subprocess.CompletedProcess[str]:
        """A change is `key=value`, or the name of a file in `values`."""
        Api.objects = live
        arguments = [f"--set={change}" if "=" in change else f"--values={HERE}/values/{change}.yaml" for change in changes]
        return subprocess.run([*self.command, str(chart), *arguments], capture_output=True, text=True, check=False)

    def render(self, live: Objects, *changes: str, chart: Path = CHART) -> Objects:
        done = self.run(live, *changes, chart=chart)
        if done.returncode != 0:
            raise SystemExit(f"an upgrade with {changes}: {done.stderr}")
        documents = yaml.load_all(done.stdout, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        return {(one["kind"], one["metadata"]["name"].removeprefix("mq-flotilla-")): one for one in documents if one}

    def refuses(self, says: str, live: Objects, *changes: str) -> Iterator[str]:
        done = self.run(live, *changes)
        if done.returncode == 0 or says not in done.stderr:
            yield f"an upgrade with {changes} must fail with `{says}`: {done.stderr or 'it succeeds'}"


def check(program: Path) -> list[str]:
    """Returns the faults."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Api)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        helm = Helm(program, server.server_port)
        installed = {name: helm.render({}, name) for name in ("default", "encrypted", "secure")}
        checks = (
            needed_jobs,
            resized_controllers,
            changed_volumes,
            access_of_jobs,
            security_is_kept,
            secrets_are_kept,
            declared_lists,
            released_values,
        )
        return [fault for one in checks for fault in one(helm, installed)]
    finally:
        server.shutdown()


def before_upgrade(objects: Objects) -> set[str]:
    jobs = {name: one for (kind, name), one in objects.items() if kind == "Job"}
    return {name for name, one in jobs.items() if "pre-upgrade" in one["metadata"]["annotations"]["helm.sh/hook"]}


def pod(objects: Objects, job: str) -> Any:
    return objects["Job", job]["spec"]["template"]["spec"]


def variables(objects: Objects, job: str) -> dict[str, Any]:
    return {variable["name"]: variable.get("value") for variable in pod(objects, job)["containers"][0]["env"]}


def secrets(objects: Objects) -> set[str]:
    return {name for kind, name in objects if kind == "Secret"}


def without(objects: Objects, secret: str) -> Objects:
    return {key: one for key, one in objects.items() if key != ("Secret", secret)}


def needed_jobs(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    pull, health, empty = "image-must-be-pullable", "upgrade-check", "scale-before"
    cases: list[tuple[list[str], set[str]]] = [
        ([], set()),
        (["nodes=4"], set()),
        (["nodes=4", NEW_IMAGE], {pull, health}),
        ([NEW_IMAGE, "upgrade.waitSeconds=0"], {pull}),
        ([NEW_IMAGE, "upgrade.pullSeconds=0"], {health}),
        (["image.tag=0.2.0"], {pull, health, empty}),
        (["controller.resources.limits.memory=512Mi"], {health}),
        (["nodes=5", "replicas=5"], {health}),
        (["nodes=1", "replicas=1"], {health, empty}),
        (["restore.fromNodes=true", "topics[0].name=orders"], set()),
    ]
    for changes, expected in cases:
        objects = helm.render(installed["default"], *changes)
        if before_upgrade(objects) != expected:
            yield f"an upgrade with {changes} first runs {before_upgrade(objects)}"
        if empty in expected and "--if-any" in pod(objects, empty)["containers"][0]["args"]:
            yield f"an upgrade with {changes}: nodes are not evacuated if no node responds"
        for job in {"scale-before-rollback"} | expected - {pull}:
            if "FLOTILLA_CHECK_VERSION" not in variables(objects, job):
                yield f"an upgrade with {changes}: {job} does not check the version"
    for ready in (0, 3):
        running = copy.deepcopy(installed["default"])
        running["StatefulSet", "node"]["status"] = {"readyReplicas": ready}
        given = pod(helm.render(running, "controller.resources.limits.memory=512Mi"), health)["containers"][0]["args"]
        if ("--if-any" in given) != (ready == 0):
            yield f"with {ready} ready nodes, the upgrade check runs {given}"


def resized_controllers(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    """Controllers leave before their pods do, no other pod is replaced, and only this upgrade needs a new image."""
    live = installed["default"]
    stopped = copy.deepcopy(live)
    stopped["StatefulSet", "controller"]["spec"]["replicas"] = 0
    for before, count in ((live, 1), (live, 5), (stopped, 1), (helm.render({}, "controllers=1"), 3)):
        objects, wanted = helm.render(before, f"controllers={count}"), f"mq-flotilla-controller={count}"
        if before_upgrade(objects) != {"scale-before"}:
            yield f"an upgrade to {count} controllers first runs {before_upgrade(objects)}"
        elif (given := pod(objects, "scale-before")["containers"][0]["args"])[4:] != ["--controllers", wanted]:
            yield f"an upgrade to {count} controllers first runs {given}"
        for job in ("scale-before-rollback", "scale-after"):
            if variables(objects, job).get("FLOTILLA_SCALE_CONTROLLERS") != wanted:
                yield f"with {count} controllers, {job} does not resize them"
    if before_upgrade(helm.render(stopped)):
        yield "an upgrade that starts the stopped controllers again waits for them"
    yield from helm.refuses("set controllers=3", live, "controllers=5", "image.tag=0.4.0")
    for (kind, name), one in helm.render(live, "nodes=1", "replicas=1", "image.tag=0.4.0").items():
        if kind == "Job" and "--controllers" in json.dumps(one):
            yield f"{name} passes a flag that release 0.4.0 does not know"


def changed_volumes(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    live = copy.deepcopy(installed["default"])
    yield from helm.refuses("To keep it, add --set node.volume.size=20Gi.", live, "node.volume.size=40Gi")
    yield from helm.refuses("delete statefulset mq-flotilla-controller", live, "controller.volume.size=1G")
    yield from helm.refuses("storage class is immutable", live, "node.volume.storageClass=fast")
    helm.render({key: one for key, one in live.items() if key != ("StatefulSet", "node")}, "node.volume.size=40Gi")
    claim = live["StatefulSet", "node"]["spec"]["volumeClaimTemplates"][0]["spec"]
    claim["storageClassName"] = "set-by-a-webhook"
    for given, stored in (("1024Gi", "1Ti"), ("1.5Gi", "1536Mi"), ("1.1Gi", "1181116006400m"), ("1.1T", "1100G"), ("2000G", "2T")):
        claim["resources"]["requests"]["storage"] = stored
        helm.render(live, f"node.volume.size={given}")


def access_of_jobs(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    """The job before an upgrade authenticates and encrypts as the running pods require, those after it as the new ones do."""
    for before, after in (("default", "encrypted"), ("encrypted", "default")):
        objects = helm.render(installed[before], after, "allowLessSecurity=1")
        for job, pods in (("upgrade-check", before), ("scale-after", after)):
            given, guarded = set(variables(objects, job)), pods == "encrypted"
            if (given >= {"FLOTILLA_TRUST", "FLOTILLA_USER"}, "volumes" in pod(objects, job)) != (guarded, guarded):
                yield f"from {before} to {after}: {job} is given {given}"
    for data, trusted in (({"ca.crt": "eA=="}, "ca.crt"), ({"ca.crt": ""}, "tls.crt"), ({}, "tls.crt")):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mq-flotilla-client-tls"}, "data": data}
        objects = helm.render({**installed["encrypted"], ("Secret", "client-tls"): secret}, "encrypted", "tls.serverName=mq.test")
        for job in ("upgrade-check", "scale-after"):
            items, environment = pod(objects, job)["volumes"][0]["secret"]["items"], variables(objects, job)
            if items != [{"key": trusted, "path": trusted}] or environment["FLOTILLA_TRUST"] != f"/etc/flotilla-tls/{trusted}":
                yield f"with the Secret {data}, {job} mounts {items}"
            if environment.get("FLOTILLA_TRUST_NAME") != "mq.test":
                yield f"{job} does not verify tls.serverName"


def security_is_kept(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    """Only the live objects say that the cluster is secure, as after an upgrade that Helm considers failed."""
    live = installed["encrypted"]
    yield from helm.refuses("add --set allowLessSecurity=1", live)
    yield from helm.refuses("less secure", live, "allowLessSecurity=7")
    yield from helm.refuses("less secure", installed["secure"])
    yield from helm.refuses("secure: authentication from enabled to disabled.", live, "encrypted", "auth.enabled=false")
    yield from helm.refuses("secure: tls.mode from enforcing to permissive.", live, "encrypted", "tls.mode=permissive")
    yield from helm.refuses("secure: tls.peers.mode from enforcing to permissive.", live, "encrypted", "tls.peers.mode=permissive")
    yield from helm.refuses("tls.mode from permissive to disabled", installed["default"], "tls.mode=disabled")
    yield from helm.refuses("tls.peers.mode=permissive first", installed["default"], "secure=true")
    yield from helm.refuses("tls.peers.secret=mq-flotilla-peer-tls", live, "secure=true")
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data-mq-flotilla-node-0"}}
    kept = {key: one for key, one in installed["secure"].items() if key[0] == "Secret"}
    helm.render(kept)
    yield from helm.refuses("volumes of a secure cluster", {**kept, ("PersistentVolumeClaim", "node-0"): claim})
    halfway = helm.render(installed["default"], "secure=true", "tls.peers.mode=permissive")
    helm.render(halfway, "secure=true")
    helm.render(live, "encrypted", "secure=true")


def secrets_are_kept(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    live = installed["secure"]
    if secrets(live) != {"admin", "ca", "key", "metrics", "peers-tls", "server-tls"}:
        yield f"a secure install generates {secrets(live)}"
    if any("helm.sh/hook" not in live["Secret", name]["metadata"]["annotations"] for name in secrets(live)):
        yield "a generated Secret belongs to the revision, so that the next upgrade would delete it"
    again = helm.render(live, "secure")
    if secrets(again) or before_upgrade(again):
        yield f"an unchanged upgrade generates {secrets(again)} and runs {before_upgrade(again)}"
    for name in ("key", "admin", "ca"):
        yield from helm.refuses(f"mq-flotilla-{name} is missing", without(live, name), "secure")
    if secrets(helm.render(without(live, "peers-tls"), "secure")) != {"peers-tls"}:
        yield "a deleted certificate is not issued again"
    renamed = helm.render(live, "secure", "tls.names={other.example.com}")
    if secrets(renamed) != {"server-tls"}:
        yield f"a new name generates {secrets(renamed)}"
    for name in ("other.example.com", "127.0.0.1", "mq-flotilla.messaging.svc.cluster.local"):
        if fault := handshake(renamed["Secret", "server-tls"]["data"], live["Secret", "ca"]["data"]["tls.crt"], name):
            yield f"the new certificate is not valid for {name} under the first CA: {fault}"


def handshake(data: dict[str, str], authority: str, name: str) -> str | None:
    """Returns the error of a TLS handshake in memory, if any."""
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile() as file:
        file.write(base64.b64decode(data["tls.crt"]) + base64.b64decode(data["tls.key"]))
        file.flush()
        serving.load_cert_chain(file.name)
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.load_verify_locations(cadata=base64.b64decode(authority).decode())
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = trusting.wrap_bio(down, up, server_hostname=name), serving.wrap_bio(up, down, server_side=True)
    for side in (client, server, client):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLError as error:
            return str(error)
    return None if client.version() else "the handshake did not end"


def declared_lists(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    """`--prune` must delete neither the audit topic, nor users because of Prometheus's."""
    changes = ["encrypted", "apply.prune=true", "audit.topic=audit", "topics[0].name=orders", "consumerGroups[0].name=billing"]
    objects = helm.render(installed["encrypted"], *changes)
    files = {name: yaml.safe_load(text) for name, text in objects["ConfigMap", "apply"]["data"].items()}
    if files["cluster.yaml"] != {"topics": [{"name": "orders"}, {"name": "audit"}], "consumer_groups": [{"name": "billing"}]}:
        yield f"the declared lists are {files}"
    pruned = {container["name"]: "--prune" in container["args"] for container in pod(objects, "apply")["containers"]}
    if pruned != {"cluster": True, "metrics": False}:
        yield f"the job prunes {pruned}"
    if "mq-flotilla-metrics" not in json.dumps(objects["ServiceMonitor", "mq-flotilla"]["spec"]["endpoints"]):
        yield "Prometheus does not use its own user"


def released_values(helm: Helm, installed: dict[str, Objects]) -> Iterator[str]:
    """`--reuse-values` replaces the chart's defaults with those of the old release, which lack the new keys."""
    for release, defaults in RELEASED_DEFAULTS.items():
        with tempfile.TemporaryDirectory() as directory:
            chart = Path(directory, "flotilla")
            chart.mkdir()
            for path in CHART.iterdir():
                (chart / path.name).symlink_to(RELEASES / release / path.name if path.name == "values.yaml" else path)
            for name, live in installed.items():
                reused, fresh = helm.render(live, name, chart=chart), helm.render(live, name, *defaults)
                if reused != fresh:
                    yield f"{name} with the values of {release} differs in {[key for key in fresh if fresh[key] != reused.get(key)]}"
