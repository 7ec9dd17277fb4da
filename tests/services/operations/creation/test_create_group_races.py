"""Groups and single creates of several processes race for the last vCPUs, addresses and quota."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.instances.instance_group import GroupRequest
from fleet.services.operations.creation.create_group import create_group
from fleet.services.scheduling import group_search
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup, network_setup
from tests.support.ledger.quota_setup import set_quota
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup

NODES = ("a", "b", "c", "d")
CPUS = 2
QUOTA = 3
FIVE_ADDRESSES = {**network_setup.THREE, "range": "192.0.2.10-192.0.2.14"}
# Each has a namespace and a count; None is a single create. Alone, each of them fits.
RACERS = (("limited", 3), ("limited", None), ("second", 3), ("third", 2))
LIVE = "SELECT uuid, namespace FROM instances WHERE state <> 'deleted'"


def race(ctx, namespace, count, fields, apart, start):
    """Return the admitted instances. All racers make their first plan before any of them writes."""
    ctx.views.view(fresh_since=ctx.elapsed())
    ctx = placement_setup.overtaken(ctx, lambda: start.wait(60))
    if count is None:
        result = placement_setup.create(ctx, fields, namespace)
        return [] if isinstance(result, Refusal) else [result]
    result = create_group(
        ctx, namespace, GroupRequest.model_validate({"instance": fields, "count": count, "apart": apart}), by=FLEET
    )
    if isinstance(result, Refusal):
        return []
    assert len(result.members) == count
    assert not apart or len({member.node for member in result.members}) == count
    return result.members


@pytest.mark.slow
@pytest.mark.timeout(sized(120, soak=3000))
def test_races_admit_no_part_of_a_group_pass_no_quota_and_give_no_address_twice(maria, monkeypatch, record_property):
    monkeypatch.setattr(group_search, "REMEDY_SECONDS", 0)
    ctx = placement_setup.context(maria)
    for name in NODES:
        placement_setup.node(maria, ctx, name, cpus=CPUS)
        network_setup.offer(ctx, name, "open", "lan")
    # It lacks the networks. Without its room, the cluster's guard would hide a partial admission.
    network_setup.host(ctx, "spare", "unused")
    network_setup.define(ctx, **FIVE_ADDRESSES)
    for namespace, _ in RACERS:
        namespaces.ensure(maria, namespace)
    set_quota(maria, "limited", instances=QUOTA)
    processes = [placement_setup.process(maria) for _ in RACERS]
    outcomes = Counter()
    trials = sized(12, soak=1000)

    with ThreadPoolExecutor(len(RACERS)) as pool:
        for trial in range(trials):
            for name in (*NODES, "spare"):
                fleet_setup.publish(maria, name, **placement_setup.ROOM | {"cpus": CPUS if name in NODES else 100})
            chance = random.Random(trial)
            network = chance.choice(("open", "prod"))
            fields = {"name": f"t{trial}", "cpus": chance.choice((1, 1, 2)), "memory_mb": 64, "networks": [network]}
            start = threading.Barrier(len(RACERS))
            running = [
                pool.submit(race, process, namespace, count, fields, chance.choice(("", "node")), start)
                for process, (namespace, count) in zip(processes, RACERS, strict=True)
            ]
            results = [future.result() for future in running]
            admitted = [made for members in results for made in members]
            outcomes.update("admitted" if members else "refused" for members in results)

            live = fleet_setup.rows(maria, LIVE)
            assert (
                {row["uuid"] for row in live}
                == fleet_setup.charged_to(maria).keys()
                == {made.uuid for made in admitted}
            )
            assert [row["namespace"] for row in live].count("limited") <= QUOTA
            assert max(Counter(made.node for made in admitted).values()) * fields["cpus"] <= CPUS
            if network == "prod":
                assert len({network_setup.address_of(ctx, made) for made in admitted}) == len(admitted)
            for made in admitted:
                network_setup.remove(ctx, made)

    fleet_setup.assert_exact(maria)
    assert outcomes["admitted"] > trials
    record_property("summary", f"group races: {trials} trials, requests {dict(outcomes)}")
