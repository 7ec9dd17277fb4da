"""`GET /attention`: each case appears for those whom it concerns, and goes once it is dealt with."""

from uuid import uuid4

import pytest

from fleet.ledger.backup import history as backup_history
from fleet.ledger.checks import troubles
from fleet.ledger.db.statements import NOW
from fleet.ledger.nodes import samples, surveys
from fleet.ledger.quotas import quota_limits
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.sample import SampleIn
from fleet.services.access.authentication import Caller
from fleet.services.conditions import listing
from fleet.services.conditions.probes import Prober
from fleet.services.monitoring import attention, exceeded_limits, guest_troubles, node_troubles, overview, rule_check
from fleet.services.monitoring.metrics import Gauges
from fleet.services.notifications.tracker import Tracker
from fleet.services.operations.power.power import change_power
from tests.support.api.api_client import client_for
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import admitted, ask, execute
from tests.support.services import placement_setup

HOUR = 3600
DAY = 86_400
CALM = {"conditions": [], "unknown": []}


@pytest.fixture
def node(db, lease):
    """The node `a` of a fleet whose reconciler works."""
    node_id = fleet_setup.node(db, "a", cpus=64)
    for namespace in ("system", "shop", "other"):
        namespaces.ensure(db, namespace)
    overview.store_sums(db, lease)
    rule_check.store_count(db, lease, ClusterConfig())
    guest_troubles.store(db, lease)
    return node_id


def guest(db, node_id, state="running"):
    uuid = admitted(db, ask(node_id, namespace="shop"))
    execute(db, "UPDATE instances SET state = :state WHERE uuid = :uuid", state=state, uuid=uuid)
    return uuid


def operation(db, node_id, instance, kind, state="failed", *, age_seconds=60, params=None):
    uuid = str(uuid4())
    fleet_setup.planned(db, uuid, OperationKind(kind), instance, "shop", node_id, params=params)
    change = "state = :state, error = 'no luck', finished_at = created_at, created_at = created_at - :age_us"
    execute(
        db, f"UPDATE operations SET {change} WHERE uuid = :uuid", state=state, age_us=age_seconds * 10**6, uuid=uuid
    )
    return uuid


def test_each_caller_sees_its_own_cases(db, node, lease):
    ctx = placement_setup.context(db, SHOW_NODES_TO_TENANTS="false")

    def seen_by(namespace):
        return client_for(ctx, lambda: Caller(namespace=namespace, key="test")).get("/attention").json()

    assert attention.read(db, None).unknown == []
    uuid = guest(db, node)
    failed = operation(db, node, uuid, "migrate", params={"size": {}})
    db.unit(lambda conn: snapshot_schedules.insert(conn, uuid, HOUR, 1))
    execute(db, "UPDATE snapshot_schedules SET due_at = due_at - :us", us=3 * HOUR * 10**6)
    snapshot_schedules.postpone(db, uuid)
    execute(db, "UPDATE instances SET request = JSON_SET(request, '$.region', 'moon')")
    rule_check.store_count(db, lease, ClusterConfig())
    fleet_setup.node(db, "b", cpus=1)
    execute(db, "UPDATE node_metrics SET metrics = :metrics", metrics='{"under_cpu_pressure": true}')
    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'a'")
    with time_travel.ago(db, 3 * DAY):
        backup_history.record_success(db, "c1", "/backup")

    admin = seen_by("system")
    tenant = seen_by("shop")
    *_, failure = admin["conditions"]
    assert all(part in failure["sentence"] for part in ("resize", "no luck"))
    assert "resize the instance again" in failure["next_step"].lower()
    assert tenant["conditions"][-1] == failure
    assert tenant["unknown"] == []
    shared = ["rules_broken", f"snapshot_overdue:{uuid}"]
    assert [condition["id"] for condition in tenant["conditions"]] == [
        f"node_of_guest_missing:{uuid}",
        *shared,
        f"operation_failed:{failed}",
    ]
    assert [condition["id"] for condition in admin["conditions"]] == [
        "node_missing:a",
        "guests_unreachable:a",
        "backup_overdue",
        "node_under_pressure:b",
        *shared,
        f"operation_failed:{failed}",
    ]
    assert seen_by("other") == CALM

    # The reconciler stores the admin's list, with the whole fleet's start of `rules_broken`.
    Tracker(db=db, prober=Prober([]), targets=()).turn(lease, NOW.scalar(db))
    for condition in admin["conditions"]:
        listing.mute(db, condition["id"], HOUR, "system/admin")
    assert seen_by("shop") == tenant
    assert seen_by("other") == CALM


def test_only_a_large_fleet_gets_stored_nodes_and_only_while_they_are_recent(db, node, lease, monkeypatch):
    guest(db, node)
    fleet_setup.node(db, "b", cpus=1)
    execute(db, "UPDATE node_metrics SET metrics = :metrics", metrics='{"under_cpu_pressure": true}')
    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'a'")
    node_troubles.store(db, lease)
    assert node_troubles.stored(db) is None
    found = attention.read(db, None)
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)

    with time_travel.still(db) as stored_at_us:
        node_troubles.store(db, lease)
        assert attention.read(db, Reach("shop")).instances_on_missing_nodes.total == 1
        execute(db, "UPDATE nodes SET state = 'active'")
        assert attention.read(db, None) == found
    with time_travel.still(db, stored_at_us + 21 * 10**6):
        later = attention.read(db, None)

    assert (found.broken_nodes.total, found.pressed_nodes.total) == (1, 1)
    assert (later.broken_nodes.total, later.pressed_nodes.total) == (0, 2)


def answer_for(db, namespace):
    client = client_for(placement_setup.context(db), lambda: Caller(namespace=namespace, key="test"))
    return client.get("/attention").json()


def test_undeletable_leftover_reaches_the_admin_until_it_is_gone(db, node, lease, monkeypatch):
    def publish(name, **metrics):
        samples.publish(db, [SampleIn(name, {"is_hypervisor": True, **metrics})], ClusterConfig())

    fleet_setup.node(db, "b", cpus=1)
    publish("a", undeletable_pools="vms")
    publish("b", undeletable_pools="vms,default")

    default, vms = answer_for(db, "system")["conditions"]
    assert (default["id"], vms["id"]) == ("leftover_undeletable:default", "leftover_undeletable:vms")
    assert "on b has" in default["sentence"]
    assert "on a and 1 other node" in vms["sentence"]
    assert answer_for(db, "shop") == CALM
    assert b'node_undeletable_leftovers{node="a"} 1.0' in b"".join(Gauges(db).exposition())
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    node_troubles.store(db, lease)
    assert node_troubles.stored(db) == node_troubles.find(db)

    publish("a")
    execute(db, "UPDATE nodes SET state = 'missing' WHERE name = 'b'")  # its last sample may be outdated

    assert node_troubles.find(db).undeletable.total == 0
    assert b"node_undeletable_leftovers{" not in b"".join(Gauges(db).exposition())


def test_node_is_in_question_until_it_has_answered_without_a_rival(db, node, lease, monkeypatch):
    def causes():
        found = attention.read(db, None).nodes_in_question
        assert f"\nscheduler_nodes_in_question {found.total}.0\n".encode() in b"".join(Gauges(db).exposition())
        return [(one.name, one.cause) for one in found.items]

    other = fleet_setup.node(db, "b", cpus=1)
    uuid = guest(db, node)
    execute(db, "UPDATE nodes SET worker = :worker", worker="{}")

    db.unit(surveys.begin)
    assert causes() == [("a", "no_answer"), ("b", "no_answer")]
    assert answer_for(db, "shop") == CALM
    surveys.record(db, other, rivals=[uuid], confirmed=[], is_open=True)
    assert causes() == [("b", "second_copy"), ("a", "no_answer")]
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    node_troubles.store(db, lease)
    assert node_troubles.stored(db) == node_troubles.find(db)

    db.unit(lambda conn: surveys.mark_fenced(conn, "a"))
    surveys.record(db, other, rivals=[], confirmed=[], is_open=True)
    node_troubles.store(db, lease)
    assert causes() == []


def test_broken_network_reaches_the_admin_until_it_is_repaired(db, node, lease, monkeypatch):
    def publish(**metrics):
        samples.publish(db, [SampleIn("a", {"is_hypervisor": True, **metrics})], ClusterConfig())

    problem = "the bridge br0 lacks its uplink eno2"
    publish(network_problem=problem)
    publish(network_problem=problem)

    (broken,) = answer_for(db, "system")["conditions"]
    assert broken["id"] == "network_broken:a"
    assert problem in broken["sentence"]
    assert answer_for(db, "shop") == CALM
    assert b'node_network_broken{node="a"} 1.0' in b"".join(Gauges(db).exposition())
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    node_troubles.store(db, lease)
    assert node_troubles.stored(db) == node_troubles.find(db)

    publish()

    assert node_troubles.find(db).networks.total == 0
    assert b"node_network_broken{" not in b"".join(Gauges(db).exposition())
    messages = [event.message for event in events.listing(db, "node", "a", limit=50)]
    assert (messages.count("node network broken"), messages.count("node network repaired")) == (1, 1)


def test_lost_uplink_names_its_networks_and_the_migration(db, node, lease, monkeypatch):
    def condition(**metrics):
        metrics |= {"is_hypervisor": True, "network_problem": "the uplink eno2 has no carrier"}
        samples.publish(db, [SampleIn("a", metrics)], ClusterConfig())
        (found,) = [one for one in answer_for(db, "system")["conditions"] if one["kind"] == "network_broken"]
        return found

    assert "migrates" not in condition()["next_step"]
    lost = condition(offline_networks="lan")
    assert lost["sentence"].endswith("has no carrier. Its guests on the network lan are cut off.")
    assert "migrates these guests after 60 s" in lost["next_step"]
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    node_troubles.store(db, lease)
    assert node_troubles.stored(db) == node_troubles.find(db)


def test_node_in_maintenance_is_missing_only_while_it_still_drains(db, node):
    guest(db, node)
    execute(db, "UPDATE nodes SET state = 'missing'")
    row = "(node, task_id, state, why, unmovable, state_at) VALUES ('a', :task, 'waiting', '', '[]', 0)"
    execute(db, f"INSERT INTO maintenance_nodes {row}", task=str(uuid4()))

    for state, expected in {"draining": 1, "ready": 0, "returning": 0, "finished": 1}.items():
        execute(db, "UPDATE maintenance_nodes SET state = :state", state=state)
        assert attention.read(db, None).broken_nodes.total == expected, state
        assert attention.read(db, Reach("shop")).instances_on_missing_nodes.total == expected, state


def test_halted_guest_is_listed_until_it_is_dealt_with(db, node, lease):
    ctx = placement_setup.context(db)

    def changed(state, columns):
        uuid = guest(db, node, state)
        execute(db, f"UPDATE instances SET {columns} WHERE uuid = :uuid", uuid=uuid)
        return uuid

    def listed(namespace):
        guest_troubles.store(db, lease)
        return {
            one.uuid: (one.cause, one.detail) for one in attention.read(db, Reach.of(namespace)).halted_guests.items
        }

    panicked = changed("running", "panicked = 1")
    paused = changed("running", "pause_reason = 'io_error'")
    crashed = changed("stopped", "error = 'guest crashed'")
    guest(db, node, "stopped")
    changed("running", "error = 'its stop failed'")
    operation(db, node, changed("stopped", "error = 'guest crashed'"), "start", "pending")

    expected = {panicked: ("panicked", None), paused: ("paused", "io_error"), crashed: ("failed", "guest crashed")}
    assert listed(None) == listed("shop") == expected
    assert listed("other") == {}
    assert b'scheduler_guests_halted{namespace="shop"} 3.0' in b"".join(Gauges(db).exposition())

    change_power(ctx, crashed, "shop", OperationKind.STOP, by=FLEET)
    assert listed("shop").keys() == {panicked, paused}


def test_failure_goes_once_it_is_dealt_with(db, node):
    cases = [  # the state of the instance, what failed, its age, a later operation, whether it is shown
        ("running", "snapshot", HOUR, None, True),
        ("running", "snapshot", HOUR, ("snapshot", "done"), False),
        ("running", "snapshot", HOUR, ("snapshot", "pending"), False),
        ("running", "snapshot", HOUR, ("snapshot", "cancelled"), True),
        ("running", "snapshot", HOUR, ("reboot", "done"), True),
        ("running", "reboot", HOUR, ("start", "done"), False),
        ("running", "migrate", HOUR, ("resize", "done"), True),
        ("running", "migrate", 2 * DAY, None, False),
        ("error", "create", 2 * DAY, None, True),
        ("running", "create", HOUR, None, False),
        ("deleting", "start", HOUR, None, False),
        ("deleting", "delete", 2 * DAY, None, True),
        ("deleted", "delete", HOUR, None, False),
        ("deleted", "clean", HOUR, None, True),
    ]
    by_operation = {}
    for case in cases:
        state, kind, age_seconds, later, _ = case
        uuid = guest(db, node, state)
        by_operation[operation(db, node, uuid, kind, age_seconds=age_seconds)] = case
        if later:
            operation(db, node, uuid, *later)

    expected = {case for case in cases if case[-1]}
    for namespace in (None, "shop"):
        assert {by_operation[uuid] for uuid in troubles.failures(db, Reach.of(namespace)).uuids} == expected
    found = attention.read(db, None)
    assert found.own_failures.total + found.requested_failures.total == len(expected)


def test_repeated_failure_is_one_case_and_too_many_are_admitted(db, node, monkeypatch):
    uuid = guest(db, node)
    operation(db, node, uuid, "start", age_seconds=HOUR)
    latest = operation(db, node, uuid, "start")

    assert troubles.failures(db, None) == ([latest], set(), True)
    monkeypatch.setattr(troubles, "EXAMINED_MAX", 2)
    assert attention.read(db, None).unknown == ["failed_operations"]


def test_what_only_the_reconciler_knows_is_unknown_without_it(db, node):
    counts = {"count": 2, "by_namespace": {"shop": 1}}
    db.unit(lambda conn: summaries.store(conn, summaries.Subject.BROKEN_CONSTRAINTS, counts))
    assert (attention.read(db, None).broken_rules, attention.read(db, Reach("shop")).broken_rules) == (2, 1)

    with time_travel.ago(db, -HOUR):
        found = attention.read(db, None)

    assert (found.is_reconciler_silent, found.unknown) == (True, ["missing_nodes", "broken_rules", "halted_guests"])


def test_use_above_a_quota_or_a_claim_is_shown_to_its_tenant_and_the_admin(db, node, lease):
    def seen_by(namespace):
        exceeded_limits.store(db, lease)
        found = attention.read(db, Reach.of(namespace)).exceeded_limits.items
        return [(one.namespace, one.kind, one.resource, one.used, one.limit) for one in found]

    guest(db, node)
    quota_limits.put(db, "shop", lambda _: {"instances": 0}, by=FLEET)
    fleet_setup.claim(db, limit=(2, 64, 1), used=(9, 64, 0), namespace="other")

    assert seen_by("shop") == [("shop", "quota", "instances", 1, 0)]
    assert seen_by("other") == [("other", "claim", "cpus", 9, 2)]
    assert seen_by(None) == seen_by("shop") + seen_by("other")
    quota_limits.put(db, "shop", lambda _: {"instances": 1}, by=FLEET)
    assert seen_by(None) == seen_by("other")


def test_failures_that_fleet_began_are_not_hidden_by_requested_ones(db, node, monkeypatch):
    monkeypatch.setattr(attention, "CASES_MAX", 2)
    uuid = guest(db, node)
    scheduled = operation(db, node, uuid, "snapshot", age_seconds=HOUR)
    execute(db, "UPDATE operations SET step = 'scheduled' WHERE uuid = :uuid", uuid=scheduled)
    for _ in range(5):
        operation(db, node, guest(db, node), "snapshot")

    own, *requested, more = answer_for(db, "system")["conditions"]

    assert (own["id"], own["severity"]) == (f"own_operation_failed:{uuid}:snapshot", "warning")
    assert [(condition["kind"], condition["severity"]) for condition in requested] == 2 * [("operation_failed", "info")]
    assert more["sentence"] == "There are further conditions of the kind operation_failed: 3."


def test_failed_clean_ups_on_two_nodes_are_one_condition(db, node):
    uuid = guest(db, node)
    operation(db, fleet_setup.node(db, "b", cpus=1), uuid, "clean", age_seconds=HOUR)
    newest = operation(db, node, uuid, "clean")

    (condition,) = answer_for(db, "system")["conditions"]
    (of_tenant,) = answer_for(db, "shop")["conditions"]

    assert f"fleet operation retry {newest}" in condition["next_step"]
    assert of_tenant["next_step"] == "fleet began it by itself. Tell the admin."


def test_expiry_that_only_the_api_knows_can_be_muted(db, node):
    api = client_for(placement_setup.context(db))
    api.app.state.certificate_expiry = lambda: 0
    (condition,) = api.get("/attention").json()["conditions"]

    assert api.post("/notifications/mute", json={"condition": condition["id"], "seconds": HOUR}).json()["muted_until"]


def test_metric_says_which_conditions_the_general_alert_leaves_out(db, node, lease):
    uuid = guest(db, node)
    operation(db, node, uuid, "clean")
    execute(db, "UPDATE nodes SET state = 'error'")
    tracker = Tracker(db=db, prober=Prober([]), targets=())

    def flags_by_id():
        tracker.turn(lease, NOW.scalar(db))
        (gauge,) = [gauge for gauge in Gauges(db).collect() if gauge.name == "fleet_condition"]
        return {labels["id"]: (labels["has_alert"], labels["is_quiet"]) for _, labels, *_ in gauge.samples}

    failure = f"own_operation_failed:{uuid}:clean"
    assert flags_by_id() == {"node_in_error:a": ("true", "false"), failure: ("false", "false")}
    listing.mute(db, failure, HOUR, "system/admin")
    execute(db, "UPDATE nodes SET state = 'active'")
    assert flags_by_id() == {failure: ("false", "true")}
