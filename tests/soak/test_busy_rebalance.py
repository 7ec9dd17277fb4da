"""A rebalance of 1,000 simulated nodes with real daemons, while instances are created and deleted.

Run it on an idle machine. The deletes keep their rate, so a starved rebalance loses most instances before they move.
"""

import statistics
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from fleet.trial.control_plane import LocalControlPlane
from tests.servers import wait_until

NODES = 1000
INSTANCES = 600  # packed on the first nodes
CHANGES_PER_SECOND = 5  # creates, and as many deletes
CLIENTS = 5  # so that a slow answer does not lower the rate
DEADLINE_SECONDS = 900
NODE = {"cpu_threads": 10, "memory_mb": 65_536, "disk_gb": 1000, "load_per_vcpu": 0.05}

pytestmark = [pytest.mark.slow, pytest.mark.soak]


def create(caller, random: Random, **more) -> str:
    body = {"cpus": random.choice((2, 4)), "memory_mb": 1024, "disk_gb": 1, **more}
    answers = []

    def is_answered() -> bool:  # a client repeats a create after `placement_busy`
        answers.append(caller.send("POST", "/instances", body))
        return answers[-1].status != 503

    wait_until(is_answered, seconds=60, what="a create")
    assert answers[-1].status == 201, answers[-1].body
    return answers[-1].body["uuid"]


def churn(plane: LocalControlPlane, uuids: list[str], seed: int, stop: threading.Event) -> int:
    """Create an instance and delete a random one, in a fixed rhythm. Return how often."""
    random = Random(seed)
    started = time.monotonic()
    rounds = 0
    with closing(plane.client()) as caller:
        while not stop.wait(started + (rounds * CLIENTS + seed) / CHANGES_PER_SECOND - time.monotonic()):
            uuids.append(create(caller, random))
            caller.request("DELETE", f"/instances/{uuids.pop(random.randrange(len(uuids)))}")
            rounds += 1
    return rounds


def avoidable_spread(instances: list[dict], moved_from: dict[str, str]) -> float:
    """Return the spread of vCPUs above that of a fleet in which each instance has its own node."""
    used = Counter()
    for instance in instances:
        used[moved_from.get(instance["uuid"], instance["node"])] += instance["cpus"]
    spread = statistics.pstdev(used[f"n{number}"] for number in range(NODES))
    alone = [instance["cpus"] for instance in instances]
    empty = [0] * (NODES - len(instances))
    return spread - statistics.pstdev(alone + empty)


@pytest.mark.timeout(1500)
def test_a_run_ends_as_done_with_a_lower_imbalance(tmp_path: Path, mariadb_url: str) -> None:
    nodes = [{"name": f"n{number}", **NODE} for number in range(NODES)]
    random = Random(1)
    stop = threading.Event()
    with (
        LocalControlPlane(
            state=tmp_path / "var", database_url=mariadb_url, simulated=nodes, log_level="warning"
        ) as plane,
        closing(plane.client()) as caller,
        ThreadPoolExecutor(CLIENTS) as pool,
    ):
        caller.request("PUT", "/admin/config/SCHEDULER_DEMAND_PER_VCPU", {"value": 0.05})
        uuids = [create(caller, random, strategy="binpack") for _ in range(INSTANCES)]
        wait_until(lambda: not caller.request("GET", "/instances?state=creating")["items"], seconds=300, what="all run")
        started = time.monotonic()
        clients = [pool.submit(churn, plane, uuids[seed::CLIENTS], seed, stop) for seed in range(CLIENTS)]
        try:
            task = caller.request("POST", "/rebalance", {"deadline_seconds": DEADLINE_SECONDS})
            while task["state"] == "running":
                time.sleep(2)
                assert plane.processes.children["sf-reconciler"].poll() is None
                task = caller.request("GET", f"/tasks/{task['id']}")
        finally:
            stop.set()
        seconds = time.monotonic() - started
        rate = sum(client.result() for client in clients) / seconds
        instances = [instance for instance in caller.get_all("/instances") if instance["state"] != "deleting"]

    moved_from = {move["instance"]: move["from"] for move in task["moves"] if move["state"] == "done"}
    print(
        f"{task['state']} after {seconds:.0f} s and {task['plans']} plans, during {rate:.1f} creates and deletes a "
        f"second: {task['progress']}; imbalance {task['imbalance_before']:.1%} to {task['reached']['imbalance']:.1%}; "
        f"skipped: {Counter(move['why'] for move in task['moves'] if move['state'] == 'skipped').most_common(6)}"
    )
    assert (task["state"], task["reason"]) == ("done", None)
    assert rate > 0.9 * CHANGES_PER_SECOND
    assert len(moved_from) == task["progress"]["done"]
    assert task["reached"]["imbalance"] < task["imbalance_before"]
    # The deletes lower the imbalance too, so compare with the same instances as they would be without the moves.
    with_moves = avoidable_spread(instances, {})
    without_moves = avoidable_spread(instances, moved_from)
    print(f"avoidable spread of vCPUs: {with_moves:.2f}; without the moves {without_moves:.2f}")
    assert with_moves < 0.5 * without_moves
