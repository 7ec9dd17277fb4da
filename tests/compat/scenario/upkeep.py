"""What keeps a fleet healthy: fencing, the relief of pressure, and back-tests."""

from fleet.model.nodes.features import Feature
from fleet.release import RELEASE
from tests.compat.scenario.driver import DAY_SECONDS, DEAD_SECONDS, Scenario, wait_for
from tests.support.api.served import METRICS, As

SWAPPING = {
    **METRICS,
    "pressure_cpu": 0.1,
    "pressure_memory": 0.4,
    "pressure_io": 0.2,
    "swap_in_bytes_per_second": 8 * 2**20,
    "oom_kills": 3,
    "memory_swap_mb": 8192,
    "memory_ksm_saved_mb": 700,
}
ABILITIES = {
    "version": "9.0.0",
    "networks": ["lan", "trunk-20"],
    "features": list(Feature),
    "landing": {
        "uri": "qemu+tls://cut-off.example.org/system",
        "guests": "/var/lib/sf/instances",
        "images": "/var/lib/sf/images",
        "pools": {"bulk": "/srv/bulk"},
        "networks": {"lan": ["bridge", "br0"]},
        "shared_cpus": "0-3",
        "unshared_cells": [1],
    },
}


def add_fencings(scenario: Scenario) -> None:
    """Test an agent, fence a missing node, and ask for a node that has no agent. A reconciler must be running."""
    for node, check in (("sim-a", True), ("missing", False), ("sim-b", False)):
        scenario.ask("POST", f"/nodes/{node}/fence", {"check": check})
    wait_for(
        lambda: all(fencing["finished_at"] for fencing in scenario.ask("GET", "/fencings")["items"]),
        "the fencings end",
    )


def begin_automatic_fencing(scenario: Scenario) -> None:
    """Let a node with a guest on shared storage hang. A reconciler and a worker must be running."""
    scenario.add_node("hung-from", {"own": "hung"}, {"storage": "san"})
    scenario.finish(scenario.create("hung", placement={"labels": {"own": "hung"}}))
    scenario.add_node("hung-to", {"own": "hung"}, {"storage": "san"})
    scenario.configure("FENCE_AFTER_SECONDS", 1)
    scenario.configure("AUTO_EVACUATE", "true")
    scenario.silence("hung-from")


def finish_automatic_fencing(scenario: Scenario) -> None:
    """The first attempt fails, and the second comes half a minute later."""

    def attempts() -> dict[str, str | None]:
        fencings = scenario.ask("GET", "/fencings")["items"]
        return {fencing["state"]: fencing["task_id"] for fencing in fencings if fencing["automatic"]}

    wait_for(lambda: attempts().keys() >= {"failed", "done"}, "the second attempt fences the node")
    evacuation_id = attempts()["done"]
    assert evacuation_id
    scenario.finish_task(evacuation_id)


def add_cut_off_node(scenario: Scenario) -> None:
    """Report as the worker of a real node that sends no samples any more. A reconciler must be running."""
    scenario.ask("POST", "/nodes", {"name": "cut-off", "backend": "libvirt"})
    scenario.publish("cut-off", {"metrics": METRICS, "age_seconds": DEAD_SECONDS})
    wait_for(lambda: scenario.ask("GET", "/nodes/cut-off")["state"] == "missing", "the node is missed")
    token = scenario.ask("POST", "/nodes/cut-off/token")["token"]
    report = {"node": "cut-off", "guests_digest": "", "abilities": ABILITIES}
    with As.with_token(scenario.served.client(), token) as worker:
        scenario.ask("POST", f"/nodes/cut-off/calls/nodes.report@{RELEASE}", report, worker)


def add_pressure(scenario: Scenario) -> None:
    """Put three nodes under pressure, and relieve the one whose guests can move. All daemons must be running."""
    scenario.configure("PRESSURE_SECONDS", 1)
    scenario.add_node("swapping", {}, SWAPPING)
    for name, group in (("pressed", "pressed"), ("relieved-from", "relieved")):
        scenario.add_measured_node(name, {"own": group}, cpu_threads=6)
    scenario.measure()
    # A simulated guest whose name begins with `busy-` wants all its vCPUs.
    for number in (1, 2):
        scenario.finish(scenario.create(f"busy-pinned-{number}", cpus=4, placement={"node": "pressed"}))
        scenario.finish(scenario.create(f"busy-movable-{number}", cpus=4, placement={"labels": {"own": "relieved"}}))
    scenario.add_measured_node("relieved-to", {"own": "relieved"})

    def are_all_pressed() -> bool:
        scenario.measure()
        scenario.publish("swapping", {"metrics": SWAPPING})
        kinds = [condition["kind"] for condition in scenario.ask("GET", "/attention")["conditions"]]
        return kinds.count("node_under_pressure") == 3

    wait_for(are_all_pressed, "the samples show a lasting shortage")
    relief = scenario.ask("POST", "/rebalance", {"relieve": True})
    assert relief["moves"], relief
    scenario.finish_task(relief["id"])


def add_backtest(scenario: Scenario) -> None:
    started = scenario.ask("POST", "/admin/backtests", {"history_seconds": DAY_SECONDS, "strategies": ["binpack"]})
    path = f"/admin/backtests/{started['id']}"
    wait_for(lambda: scenario.ask("GET", path)["state"] == "done", "the back-test ends")
