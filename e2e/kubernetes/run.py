#!/usr/bin/env python3
"""Tests the chart on a real Kubernetes, under official Java remoting and gRPC clients: `make e2e-k8s`.

It uses kubectl's current context, whose machines must have the images or be able to pull them. Without a context it starts a
cluster on this machine with local.py, as root, and removes it afterwards. Each scenario installs a release in a namespace of its
own, with the restricted security profile, and runs commands from the manual.

Each row of the final table is one step: the time until the cluster was healthy again, and for each kind of client the failed
sends and the longest time without a success. The test fails if an acknowledged message is lost, or if a send fails during a
planned change.
"""

import argparse
import contextlib
import os
import queue
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import cluster
import disasters
import growth
import previous
import secure
import setups
import yaml  # type: ignore[import-untyped]
from common import HERE, LOGS, TARGET, Document, Failure, expect, say
from release import image_values, merged, own_namespace
from trial import Results, Scenario, Step, Trial

SCENARIOS = [secure.SCENARIO, *setups.SCENARIOS, growth.SCENARIO, previous.SCENARIO, disasters.SCENARIO]
# These fail a step rather than the run: an unexpected response must not cost the remaining scenarios.
STEP_ERRORS = (Failure, subprocess.SubprocessError, OSError, LookupError, ValueError, queue.Empty)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--image", default="flotilla:0.5.0", help="the image to test, with its tag")
    add("--program", type=Path, help="on the local cluster: make the image from this binary instead of building one")
    add("--previous-image", default="flotilla:0.4.0", help="the image of the previous release")
    add("--previous-program", type=Path, help="the same for the previous release")
    add("--steps", type=re.compile, default="", metavar="REGEX", help="only the steps whose `scenario: step` matches")
    add("--list", action="store_true", help="print the names of the selected steps, and exit")
    add("--values", type=Path, action="append", default=[], help="more values for the chart, such as a storage class")
    outside = "run the clients on this machine, through node ports or through the name server that --values sets up"
    add("--outside", nargs="?", const=cluster.BY_NODE_PORTS, metavar="NAME_SERVER", help=outside)
    add("--helper", help="an image with a shell and tar; by default one that all machines have")
    add("--tools", type=Path, default=TARGET / "chart-tools", help="where `make chart` installed helm and kubectl")
    add("--namespace", default=f"flotilla-e2e-{os.getpid()}", help="the prefix of the namespaces")
    add("--keep", action="store_true", help="leave the namespaces and the local cluster behind")
    return parser.parse_args()


def chart_values(options: argparse.Namespace) -> Document:
    values = image_values(options.image)
    if options.outside == cluster.BY_NODE_PORTS:
        values["external"] = {"type": "NodePort", "host": "$(HOST_IP)"}
    for file in (HERE / "values.yaml", *options.values):
        values = merged(values, yaml.safe_load(file.read_text()))
    return values


def run_scenario(scenario: Scenario, steps: list[Step], trial: Trial) -> None:
    """After a failed step, the scenario continues only if the cluster becomes healthy."""
    name, begun = f"{scenario.name}: install", time.monotonic()
    try:
        say(name)
        scenario.install(trial)
        say(f"{name}: done after {time.monotonic() - begun:.0f} s")
        for step in steps:
            name = f"{scenario.name}: {step.name}"
            try:
                trial.run(name, step)
            except STEP_ERRORS as failure:
                trial.fail(name, failure)
                name = f"{scenario.name}: the steps after {step.name}"
                trial.release.await_health()
        name = f"{scenario.name}: the check of all messages"
        if trial.clients:
            trial.stop_clients()
            say(f"{scenario.name}: all {trial.check_stored()} acknowledged messages were received and are stored")
    except STEP_ERRORS as failure:
        trial.fail(name, failure)
    finally:
        trial.release.save_logs(LOGS / trial.release.namespace)
        trial.abandon_clients()


def run_scenarios(options: argparse.Namespace, selected: list[tuple[Scenario, list[Step]]]) -> bool:
    """Returns whether all passed."""
    for program, image in ((options.program, options.image), (options.previous_program, options.previous_image)):
        if program:
            expect(cluster.is_local(), f"only the local cluster can load {program}; push {image} to a registry instead")
            cluster.load_image(program, image)
    helper = options.helper or cluster.find_helper()
    machines = cluster.Cluster(options.image, options.previous_image, helper, options.outside)
    results, skipped = Results(), 0
    for scenario, all_steps in selected:
        steps = [step for step in all_steps if cluster.is_local() or not step.needs_local_cluster]
        for step in all_steps:
            if step not in steps:
                say(f"{scenario.name}: {step.name}: skipped, because it needs the local cluster")
                skipped += 1
        if steps:
            with own_namespace(f"{options.namespace}-{scenario.name}", chart_values(options), options.keep) as release:
                run_scenario(scenario, steps, Trial(machines, release, results))
    print(f"\n{results.table()}\n", *results.failures, f"The logs of pods and clients are in {LOGS}.", sep="\n")
    print(f"{results.passed} passed, {len(results.failures)} failed, {skipped} skipped")
    return not results.failures


def main() -> None:
    options = parse_options()
    selected = [
        (scenario, [step for step in scenario.steps if options.steps.search(f"{scenario.name}: {step.name}")])
        for scenario in SCENARIOS
    ]
    names = [f"{scenario.name}: {step.name}" for scenario, steps in selected for step in steps]
    if not names:
        sys.exit(f"no step matches `{options.steps.pattern}`; --list prints their names")
    if options.list:
        print(*names, sep="\n")
        return
    # Unwind on SIGTERM too, so that the namespaces and the local cluster are removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    cluster.use_chart_tools(options.tools)
    try:
        with contextlib.ExitStack() as stack:
            if not cluster.has_context():
                stack.enter_context(cluster.own_cluster(options.keep))
                options.program = options.program or cluster.build_program()
                if any(name.startswith("previous:") for name in names):
                    options.previous_program = options.previous_program or cluster.build_release(previous.COMMIT)
            has_passed = run_scenarios(options, selected)
    except Failure as failure:
        sys.exit(str(failure))
    sys.exit(0 if has_passed else 1)


if __name__ == "__main__":
    main()
