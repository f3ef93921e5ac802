"""Runs the steps of a scenario, and records what the clients notice in each."""

import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from clients import Clients, Seen, missing_messages
from cluster import Cluster
from common import LOGS, Failure, expect, say
from release import Release

# Clients refresh their routes every 30 s. Until then, some sends go to the address of a pod that is gone.
ROUTE_REFRESH_SECONDS = 35


class Sends(Enum):
    MUST_SUCCEED = 1
    MAY_FAIL = 2


@dataclass
class Step:
    name: str
    sends: Sends
    # Returns a remark for the table.
    act: Callable[[Trial], str | None]
    # It changes the whole Kubernetes cluster, or relies on the machines of local.py.
    needs_local_cluster: bool = False


@dataclass
class Scenario:
    """A release, and steps that can run in any selection, in this order."""

    name: str
    install: Callable[[Trial], None]
    steps: list[Step]


@dataclass
class Row:
    name: str
    seconds: float
    seen: dict[str, Seen]
    remark: str


@dataclass
class Results:
    rows: list[Row] = field(default_factory=list)
    passed: int = 0
    failures: list[str] = field(default_factory=list)

    def table(self) -> str:
        kinds = list(dict.fromkeys(kind for row in self.rows for kind in row.seen))
        lines = ["| step | healthy after | " + " | ".join(kinds) + " | |"]
        for row in self.rows:
            seen = (row.seen.get(kind) for kind in kinds)
            cells = " | ".join(f"{kind.failed}/{kind.pause_ms}" if kind else "" for kind in seen)
            lines.append(f"| {row.name} | {row.seconds:.0f} s | {cells} | {row.remark} |")
        return "\n".join(["Failed sends / longest pause in ms:", *lines])


class Trial:
    def __init__(self, cluster: Cluster, release: Release, results: Results) -> None:
        self.cluster, self.release, self.results = cluster, release, results
        self.clients: Clients | None = None
        self.credentials = ""
        # The bodies that must be stored, by topic, from clients that have ended.
        self.stored: dict[str, set[str]] = {}
        # The bodies that a recovery was allowed to lose.
        self.lost: set[str] = set()
        # What the clients saw of the current step until their producers were stopped.
        self.seen: dict[str, Seen] = {}

    def start_clients(self) -> None:
        self.clients = Clients(self.cluster, self.release, self.credentials)
        self.await_progress()
        # Their start is no pause.
        self.clients.mark()

    def await_progress(self) -> None:
        if self.clients:
            self.clients.await_progress()

    def stop_producers(self) -> None:
        """Keeps what the clients saw for the step's row, because their successors would report no failure."""
        if self.clients:
            self.seen = self.clients.report()
            self.clients.stop_producers()

    def stop_clients(self) -> None:
        """Every acknowledged message must have been received."""
        if self.clients:
            self.clients.drain(len(self.lost))
            self.stored = self.acknowledged()
        self.abandon_clients()

    def abandon_clients(self) -> None:
        if self.clients:
            self.clients.end()
            self.clients = None

    def acknowledged(self) -> dict[str, set[str]]:
        live = self.clients.acknowledged() if self.clients else {}
        return {topic: self.stored.get(topic, set()) | live.get(topic, set()) for topic in {*self.stored, *live}}

    def check_stored(self) -> int:
        """Returns the number of acknowledged messages, all of which must be readable."""
        expected = self.acknowledged()
        missing = missing_messages(self.release, expected) - self.lost
        expect(not missing, f"{len(missing)} acknowledged messages are lost, such as {sorted(missing)[:10]}")
        return sum(map(len, expected.values()))

    def fail(self, name: str, failure: Exception) -> None:
        if not isinstance(failure, Failure):
            traceback.print_exception(failure)
        say(f"{name}: FAILED: {failure}")
        self.results.failures.append(f"{name}: {failure}")
        self.release.save_logs(LOGS / name.replace(": ", "/").replace(" ", "-"))

    def run(self, name: str, step: Step) -> None:
        """Acts, waits until the cluster is healthy and the clients make progress, and records what they saw."""
        say(name)
        self.seen = {}
        if self.clients:
            self.clients.mark()
        begun = time.monotonic()
        remark = step.act(self) or ""
        refreshed = time.monotonic() + ROUTE_REFRESH_SECONDS
        self.release.await_health()
        seconds = time.monotonic() - begun
        seen = self.seen
        if self.clients and not seen:
            self.clients.await_progress()
            if step.sends is not Sends.MUST_SUCCEED:
                # Failures until then must not count against the next step.
                time.sleep(max(0, refreshed - time.monotonic()))
            seen = self.clients.report()
        self.results.rows.append(Row(name, seconds, seen, remark))
        failed = {kind: f"{one.failed}, the last with {one.error}" for kind, one in seen.items() if one.failed}
        pause_ms = max((one.pause_ms for one in seen.values()), default=0)
        count = sum(one.failed for one in seen.values())
        say(f"{name}: healthy after {seconds:.0f} s, {count} failed sends, longest pause {pause_ms} ms. {remark}")
        if failed and step.sends is not Sends.MAY_FAIL:
            self.fail(name, Failure(f"sends failed: {failed}"))
        else:
            self.results.passed += 1
