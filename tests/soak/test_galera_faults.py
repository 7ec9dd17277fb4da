"""Random kills, freezes and partitions of Galera members, under racing clients of three APIs.

`FLEET_TEST_FAULTS` sets their number, and `FLEET_TEST_SOAK_SEED` their order. `var/galera-faults` keeps the
clients' history and the logs of members and APIs.
"""

import json
import os
import random
import shutil
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict
from itertools import pairwise
from pathlib import Path

import httpx
import pytest

from fleet.ledger.checks.verify import Verification, verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.trial.control_plane import LocalControlPlane
from tests.benchmarks.stage import Stage
from tests.support.databases.galera import GaleraCluster
from tests.support.races.client_history import violations
from tests.support.races.racing_clients import (
    NAMESPACE_WITH_ONE_CPU,
    NODE_WITH_ONE_SLOT,
    NODES,
    NODES_IN_ONE_RACK,
    SECONDS_MAX,
    RacingClients,
)

FAULTS = int(os.environ.get("FLEET_TEST_FAULTS", "100"))
SEED = int(os.environ.get("FLEET_TEST_SOAK_SEED", random.randrange(10**6)))
EVIDENCE = Path(__file__).parents[2] / f"var/galera-faults/{SEED}"  # the run removes `tmp_path`
KINDS = ("kill", "pause", "isolate")
SETTINGS = {
    "CLAIM_ENFORCEMENT": "hard",
    "CPU_OVERCOMMIT_RATIO": "100",
    "NODE_METRICS_MAX_AGE_SECONDS": "900",
    "SCHEDULER_TARGET_LOAD": "0",
}
API_THAT_OVERLOOKS_GALERA = """
from daemons.api import main
from fleet.ledger.db import sessions
sessions._GALERA = "FALSE, FALSE"
main()
"""

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600 + 60 * FAULTS)]


@pytest.fixture
def cluster(tmp_path, request):
    with GaleraCluster() as started:
        yield started
        for member in started.members:
            shutil.copy(member.folder / "server.log", tmp_path / f"{member.node_name}.log")
    shutil.copytree(tmp_path, EVIDENCE / request.node.name, ignore=shutil.ignore_patterns("*.sock"), dirs_exist_ok=True)


@pytest.fixture
def stage(cluster, tmp_path):
    url = cluster.url(cluster.create_database())
    with closing(Database(url)) as db:
        migrate(db)
        for key, value in SETTINGS.items():
            cluster_config.store(db, key, value, by=FLEET)
        nodes = {name: {} for name in NODES}
        nodes |= {name: {"labels": {"rack": "b"}} for name in NODES_IN_ONE_RACK}
        nodes[NODE_WITH_ONE_SLOT] = {"max_instances": 1}
        for name, own in nodes.items():
            declared = {"backend": "simulated", "arch": "amd64", **own}
            node_registry.register(db, node_registry.NodeIn(name=name, declared=declared), by=FLEET)
        built = Stage(server=cluster.members[0], database_url=url, folder=tmp_path, database=db, names=list(nodes))
        built.refresh()
        yield built


@contextmanager
def clients_of_three_apis(cluster, stage, api_command=()):
    """Each API lists another member first."""
    with ExitStack() as stack:
        apis = []
        for first in range(3):
            members = cluster.members[first:] + cluster.members[:first]
            plane = LocalControlPlane(
                state=stage.folder / f"api{first}",
                database_url=cluster.url(stage.database.url.database, members),
                workers=False,
                reconciler=False,
                log_level="warning",
                api_command=api_command,
            )
            stack.enter_context(plane)
            apis.append(stack.enter_context(httpx.Client(base_url=plane.url, timeout=SECONDS_MAX)))
        with plane.client() as admin:
            admin.namespaces.create(NAMESPACE_WITH_ONE_CPU)
            limits = {"limit_cpus": 1, "limit_memory_mb": 1024, "limit_disk_gb": 10}
            admin.claims.create(NAMESPACE_WITH_ONE_CPU, **limits, expires_in_seconds=None)
        clients = RacingClients(apis, plane.admin_key())
        try:
            yield clients
        finally:
            lines = (f"{json.dumps(asdict(call))}\n" for call in clients.history)
            (stage.folder / "history.jsonl").write_text("".join(lines))


def test_no_write_is_lost_or_doubled_and_no_rule_broken(cluster, stage):
    print(f"seed {SEED}; evidence in {EVIDENCE}")
    chance = random.Random(SEED)
    kinds = (list(KINDS) * FAULTS)[:FAULTS]
    chance.shuffle(kinds)
    name = stage.database.url.database
    with clients_of_three_apis(cluster, stage) as clients:
        with clients.racing():
            for number, kind in enumerate(kinds, 1):
                clients.wait_for_rounds(1)
                writer = cluster.writer(name)
                victim = chance.choice([writer, chance.choice(cluster.members)])
                began = time.time()
                getattr(victim, kind)()
                if chance.random() < 0.3:  # it returns before, or while, the others expel it
                    time.sleep(chance.uniform(0, 7))
                    outcome = "returns early"
                else:
                    clients.wait_for_rounds(2)
                    outcome = "each race has had a whole round without it"
                fault = f"{number}. at {began:.0f}: {kind} {victim.node_name}, writer {writer.node_name}"
                print(f"{fault}: {outcome} after {time.time() - began:.1f} s", flush=True)
                cluster.rejoin(victim)
                stage.database.close()  # it was idle during the fault
                stage.refresh()
            clients.wait_for_rounds(2)
        instances = clients.all_instances()

    history = clients.history
    print(Counter((call.method, call.code or call.status) for call in history))
    created_at = sorted(call.answered_at for call in history if call.method == "POST" and call.succeeded)
    print(f"longest time without a create: {max(later - earlier for earlier, later in pairwise(created_at)):.1f} s")
    assert list(violations(history, instances)) == []
    assert verify(stage.database) == Verification((), ())
    races = Counter(prize.partition("/")[0] for prize in {call.prize for call in history} if prize)
    won = Counter(call.prize.partition("/")[0] for call in history if call.prize and call.succeeded)
    assert all(won[subject] > count / 2 for subject, count in races.items()), "most races must have a winner"
    cluster.wait_until_whole()
    query = "SELECT uuid, state, revision FROM instances ORDER BY uuid"
    assert len({member.sql(query, database=name) for member in cluster.members}) == 1


def test_same_clients_break_rules_without_enforced_writer(cluster, stage):
    with clients_of_three_apis(cluster, stage, (sys.executable, "-c", API_THAT_OVERLOOKS_GALERA)) as clients:
        with clients.racing():
            clients.wait_for_rounds(20)
        cluster.wait_until_whole()
        found = list(violations(clients.history, clients.all_instances()))

    print(Counter(text.partition("/")[0].partition("(")[0] for text in found))
    assert any(text.startswith("several winners") for text in found)
