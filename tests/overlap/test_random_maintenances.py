"""Random maintenances of three to five nodes take no sibling on a second node down. `-s` prints the figures."""

import random
from collections import Counter
from contextlib import closing, suppress

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.tasks.task import MoveState
from fleet.services.tasks import maintenance, steps
from fleet.services.tasks.maintenance_siblings import StopCheck
from tests.overlap.ledger import TENANTS
from tests.overlap.patched_fleet import PatchedFleet
from tests.overlap.steps import nodes
from tests.overlap.steps.base import Impossible
from tests.support.scale.sizes import sized

SEEDS = range(sized(4, soak=500))
TROUBLED_ROUNDS = 20
ROUNDS_MAX = 150
QUIET_ROUNDS = 5  # of `CALM_SECONDS`: longer than any wait that ends by itself
CALM_SECONDS = 61
GUEST_TROUBLES = ("failed start", "failed start", "crash", "pause", "panic", "power-off", "stop", "start")
TROUBLES = (*GUEST_TROUBLES, "death", "death", "return")


def populate(fleet, draw):
    for group in ("db", "web", "cache")[: draw.randint(1, 3)]:
        namespace = draw.choice(TENANTS)
        avoidance = draw.choice(["required", "required", "preferred", "weight", "rule"])
        count = draw.choice([2, 3, len(fleet.nodes), len(fleet.nodes)])
        pinned = draw.choice([0, 1, count, count])
        for number, node in enumerate(draw.sample(list(fleet.nodes), count)):
            own = "none" if number == 0 and draw.random() < 0.2 else avoidance
            pin = node if number < pinned else None
            fleet.add(f"{group}{number}", pin, group=group, avoidance=own, namespace=namespace)


def cause(fleet, draw, trouble):
    name = draw.choice(list(fleet.uuids))
    if trouble == "failed start":
        fleet.replica(name).can_start = False
    elif trouble == "death":
        nodes.power_off(fleet, draw.choice(list(fleet.nodes)))
    elif trouble == "return":
        for node in dead_nodes(fleet):
            nodes.power_on(fleet, node)
    elif trouble == "power-off":
        nodes.shut_down(fleet, name)
    elif trouble in {"stop", "start"}:
        fleet.power(name, trouble)
    else:
        nodes.halt(fleet, name, trouble)
        if trouble == "panic":
            fleet.replica(name).has_panicked = True


def dead_nodes(fleet):
    return [name for name, node in fleet.nodes.items() if not node.host.is_on]


def returning_guests(fleet):
    put_backs = [steps.get(fleet.ctx, task["id"]) for task in fleet.running_tasks() if task["kind"] == "rebalance"]
    return [(task.id, move.name, move.state, move.attempts) for task in put_backs for move in task.moves]


def run_until_quiet(fleet):
    history = []
    for _ in range(ROUNDS_MAX):
        fleet.run(1, CALM_SECONDS)
        shown = fleet.shown()
        history.append((shown.members, returning_guests(fleet)))
        if shown.task.state != "running" or history[-QUIET_ROUNDS:] == [history[-1]] * QUIET_ROUNDS:
            return shown
    raise AssertionError(f"it neither ends nor rests: {shown}")


def awaited_members(fleet, shown):
    """Check that each wait has a real cause, and names it."""
    down = [fleet.replicas[uuid].name for uuid in fleet.unavailable()]
    dead = dead_nodes(fleet)
    in_wave = [member for member in shown.members if member.state in {"draining", "ready", "returning"}]
    awaited = in_wave or [member for member in shown.members if member.state == "waiting"]
    assert awaited, shown.task.reason
    for member in awaited:
        if member.node in dead:
            assert member.why, member
        elif member.why.startswith("its drain failed"):  # for example, the node rebooted and reported that late
            failed = steps.get(fleet.ctx, member.drain_id).having(MoveState.FAILED)
            assert any(move.attempts == steps.ATTEMPTS_MAX and move.name in member.why for move in failed), member.why
        else:
            lacks_destination = dead and any(name in member.why for name in fleet.uuids)
            assert lacks_destination or any(name in member.why for name in down + dead), f"{member.node}: {member.why}"
    return awaited


def tell_to_go_on(fleet, shown):
    if shown.task.reason.startswith("guests return first"):
        problem, _, node = shown.task.reason.partition("`fleet maintenance proceed ")
        assert any(name in problem for name in dead_nodes(fleet)), shown.task.reason
        maintenance.proceed(fleet.ctx, node.partition("`")[0], by=FLEET)  # the oracle waives no sibling for this
        return
    for member in awaited_members(fleet, shown):
        if "maintenance proceed" in member.why:
            fleet.proceed(member.node)
        else:
            maintenance.skip(fleet.ctx, member.node, by=FLEET)


def maintain(seed, figures):
    """Return the oracle's findings."""
    draw = random.Random(seed)
    with closing(PatchedFleet(draw.randint(3, 5))) as fleet:
        populate(fleet, draw)
        fleet.begin(nodes_at_once=draw.choice([1, 1, 2, "100%"]), settle_seconds=draw.choice([0, 60, 60, 120]))
        troubles = {draw.randrange(TROUBLED_ROUNDS): draw.choice(TROUBLES) for _ in range(draw.randint(0, 4))}
        for number in range(TROUBLED_ROUNDS):
            if not fleet.running_tasks():
                break
            if number in troubles:
                with suppress(Impossible, Conflict):
                    cause(fleet, draw, troubles[number])
                    figures[troubles[number]] += 1
            if draw.random() < 0.15:
                fleet.watch()
            fleet.lead()
            fleet.work(idle=[node for node in fleet.nodes if draw.random() < 0.2])
            fleet.patch_ready_nodes()
            fleet.pass_time(draw.choice([1, 5, 30]))
        fleet.watch()
        shown = run_until_quiet(fleet)
        figures["waited" if shown.task.state == "running" else "ended"] += 1
        if not troubles:
            assert {member.state for member in shown.members} == {"finished"}, str(shown.members)
            assert all(map(fleet.runs, fleet.replicas))
        for _ in range(3 * len(fleet.nodes)):  # the operator can always get it to its end
            if shown.task.state != "running":
                break
            tell_to_go_on(fleet, shown)
            shown = run_until_quiet(fleet)
        assert shown.task.state == "done", str(shown)
        assert all(member.why for member in shown.members if member.state == "left_out")
        figures.update(f"nodes {member.state}" for member in shown.members)
        figures["guests stopped"] += sum(replica.stops for replica in fleet.replicas.values())
        return fleet.violations


@pytest.mark.timeout(sized(60, soak=1800))
def test_no_maintenance_takes_a_second_sibling_down():
    figures = Counter()
    failures = []
    for seed in SEEDS:
        try:
            failures += [f"seed {seed}: {violation}" for violation in maintain(seed, figures)]
        except AssertionError as error:
            failures.append(f"seed {seed}: {error}")
            print(failures[-1], flush=True)
    print(f"\n{len(SEEDS)} maintenances: {dict(sorted(figures.items()))}")
    assert not failures, "\n".join(failures)
    assert figures["guests stopped"] > len(SEEDS)


def test_the_oracle_objects_without_the_rule(monkeypatch):
    monkeypatch.setattr(StopCheck, "obstacles", lambda _check: {})
    assert any(maintain(seed, Counter()) for seed in SEEDS)
