"""A maintenance that is left in its first wave, with a node `patch-STATE` in each state."""

from tests.compat.scenario.driver import Scenario, terminating, wait_for
from tests.support.api.served import METRICS

PATCHED = {"patch": "yes"}
WITH_PINNED_GUEST = ("patch-finished", "patch-ready", "patch-draining", "patch-skipped")
"""The guest has the name of its node. It cannot move, so the maintenance stops it."""
FIRST_WAVE = (*WITH_PINNED_GUEST, "patch-returning")


def add_nodes(scenario: Scenario) -> None:
    """A worker must be running."""
    for name in FIRST_WAVE:
        scenario.add_node(name, PATCHED, {})
    scenario.add_node("patch-left-out", PATCHED, {}, backend="qemu")
    scenario.add_node("patch-waiting", {**PATCHED, "own": "patch"}, {})
    created = [scenario.create(name, placement={"node": name}) for name in WITH_PINNED_GUEST]
    # The fullest node goes last.
    created.append(scenario.create("patch-waiting", placement={"labels": {"own": "patch"}}, memory_mb=2048))
    for accepted in created:
        scenario.finish(accepted)
    scenario.add_node("patch-waiting-to", {"own": "patch"}, {})


def leave_first_wave(scenario: Scenario) -> None:
    """A reconciler must be running."""

    def nodes_in(state: str) -> set[str]:
        return {member["node"] for member in scenario.ask("GET", "/maintenance")["nodes"] if member["state"] == state}

    def is_stopping(node: str) -> bool:
        return bool(scenario.ask("GET", f"/operations?node={node}&state=running")["items"])

    worker = scenario.worker(*FIRST_WAVE)
    with terminating(worker):
        body = {"labels": PATCHED, "nodes_at_once": len(FIRST_WAVE), "stop_unmovable": True, "shutdown_seconds": 900}
        scenario.ask("POST", "/maintenance", body)
        wait_for(lambda: nodes_in("ready") == {"patch-finished", "patch-ready", "patch-returning"}, "nodes are ready")
        for name in ("patch-finished", "patch-returning"):
            scenario.ask("POST", f"/maintenance/nodes/{name}/done")
        scenario.publish("patch-finished", {"metrics": METRICS})
        wait_for(lambda: scenario.instance("patch-finished")["state"] == "running", "the first guest is back")
        wait_for(lambda: is_stopping("patch-draining") and is_stopping("patch-skipped"), "the slow guests shut down")
        worker.kill()  # an orderly end would wait for them


def leave_released_guest(scenario: Scenario) -> None:
    """No reconciler may be running: it would start the guest and forget it at once."""
    scenario.ask("POST", "/maintenance/nodes/patch-skipped/skip")
