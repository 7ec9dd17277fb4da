"""`fleet.cloud.node`."""

from typing import Any

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun, as_amounts, as_text, merge_patch

from fleet.client import Node, NotFound, Task, WaitError


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        name = run.options["name"]
        nodes = run.client.nodes
        with run.alone("node", name):
            if run.options["state"] == "absent":
                _remove(run)
                return
            node = nodes.get(name)
            _update(run, node)
            _declare_counts(run, node)
            if run.options["state"] == "drained":
                _drain(run, node)
            else:
                _set_scheduling(run, node)
            run.result["node"] = nodes.get(name).raw


def _remove(run: ModuleRun) -> None:
    run.result["node"] = None
    try:
        node = run.client.nodes.get(run.options["name"])
    except NotFound:
        return
    if run.is_check:
        run.result["node"] = node.raw
    else:
        run.client.nodes.delete(node.name)
    run.record({"state": node.state}, {"state": "absent"})


def _update(run: ModuleRun, node: Node) -> None:
    region = run.options["region"]
    if region not in {None, node.region}:
        if not run.is_check:
            run.client.nodes.update(node.name, region=region)
        run.record({"region": node.region}, {"region": region})
    if run.options["labels"] is None:
        return
    labels = as_text(run.options["labels"])
    if not run.options["purge_labels"]:
        labels = node.labels | labels
    if labels != node.labels and not run.is_check:
        run.client.nodes.label(node.name, merge_patch(node.labels, labels))
    run.record({"labels": node.labels}, {"labels": labels})


def _declare_counts(run: ModuleRun, node: Node) -> None:
    if run.options["custom_resources"] is None:
        return
    in_file = {name: node.custom_resources[name] for name in node.custom_resources_in_file}
    counts = in_file | as_amounts("custom_resources", run.options["custom_resources"])
    if counts != node.custom_resources and not run.is_check:
        run.client.nodes.update(node.name, custom_resources=merge_patch(node.custom_resources, counts))
    run.record({"custom_resources": node.custom_resources}, {"custom_resources": counts})


def _set_scheduling(run: ModuleRun, node: Node) -> None:
    wanted = run.options["state"]
    if wanted == "enabled" and node.scheduling != "enabled":
        act = run.client.nodes.uncordon
    elif wanted == "cordoned" and node.scheduling != "draining":  # on a draining node, a cordon would cancel the drain
        act = run.client.nodes.cordon  # also if it is cordoned: only an operator's cordon prevents a fencing
    else:
        return
    if not run.is_check:
        act(node.name)
    run.record({"scheduling": node.scheduling}, {"scheduling": wanted})


def _drain(run: ModuleRun, node: Node) -> None:
    instances = node.capacity["used"]["instances"] if node.capacity else 0
    if node.scheduling == "cordoned" and instances == 0:
        return
    running = run.client.tasks.list(state="running", kind="drain", node=node.name)
    task = running[0] if running else _start_drain(run, node, instances)
    run.result["drain"] = task.raw
    if run.is_check or not run.options["wait"]:
        return
    try:
        run.result["drain"] = run.client.tasks.wait(task, run.options["wait_seconds"]).raw
    except WaitError as error:
        run.result["drain"] = error.last.raw
        _warn_of_stuck_moves(run, error.last)
        raise


def _start_drain(run: ModuleRun, node: Node, instances: int) -> Task:
    options: dict[str, Any] = run.given("destinations", "parallel", "ignore_pins")
    task = run.client.nodes.drain(node.name, dry_run=run.is_check, **options)
    run.record({"scheduling": node.scheduling, "instances": instances}, {"scheduling": "cordoned", "instances": 0})
    if run.is_check:
        _warn_of_stuck_moves(run, task)
    return task


def _warn_of_stuck_moves(run: ModuleRun, task: Task) -> None:
    stuck = (move for move in task.moves if move.state in {"waiting", "failed"})
    run.warn(*(f"{move.namespace}/{move.name} cannot move now: {move.why}" for move in stuck))
