"""Nodes and ledger are compared: corrections, reports, repairs, adoption, the rebuild and lost nodes."""

from __future__ import annotations

import json
import threading
from collections.abc import Sequence
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from fleet.agent.node import domain_reports
from fleet.agent.node.domain_reports import Comparison
from fleet.cli.app import run
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import Conflict, InvalidRequest, NotFound
from fleet.model.operations.operation import DELETE_DISKS, KEEP_DISKS
from fleet.model.request import InstanceRequest
from fleet.services.audit import domain_audit, domain_repairs, ledger_rebuild
from fleet.services.audit.adopt import adopt
from fleet.services.audit.domain_comparison import DIFFERS, compare_domains
from fleet.services.audit.domain_corrections import ABSENT
from fleet.services.base.calls import NodeScope
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.recovery import lost_node
from fleet.services.recovery.moves_in_doubt import FOUND
from fleet.services.scheduling.place import Refusal
from tests.servers import wait_until
from tests.support.ledger import supply_setup
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import domains
from tests.support.rigs.api_load import StartApi
from tests.support.rigs.domains import ADMIN, ON_N1, compare, foreign, ledger_state, migrating, put, reported, running
from tests.support.rigs.operation_steps import assert_sizes
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig
from tests.support.services.operation_requests import cancel_operation, retry_operation

pytestmark = pytest.mark.system

SILENT = {
    "failures": {
        "create": {"probability": 1, "fault": "timed_out", "effect": "none"},
        "domains": {"probability": 1, "fault": "unreachable"},
    }
}


answered_in_process = domains.answered_in_process


def warnings(rig: Rig, node: str) -> list[str]:
    return sorted(
        one.message
        for one in events.listing(rig.db, "node", node)
        if one.message in {ABSENT, DIFFERS, FOUND} and one.level == "warning"
    )


@pytest.mark.parametrize("exists", [False, True])
def test_create_in_doubt_stays_charged_until_node_responds(rig: Rig, *, exists: bool) -> None:
    made = rig.create(disk_gb=600, **ON_N1)
    rig.set_faults("n1", SILENT)
    execute(rig.db, "UPDATE operations SET attempts_max = 1")
    rig.carry_out(made.operation_id)
    execute(rig.db, "UPDATE charges SET placed_at = placed_at - 1200000000")
    compare(rig)
    compare(rig)
    assert ledger_state(rig, made.uuid) == ("error", "n1", 1)
    second = InstanceRequest.model_validate({"cpus": 1, "memory_mb": 512, "disk_gb": 600, **ON_N1})
    assert isinstance(create_instance(rig.context, "system", second, by=FLEET), Refusal)

    rig.set_faults("n1", {})
    if exists:
        put(rig, "n1", replace(foreign("i"), uuid=made.uuid, owned=True))
    compare(rig)

    assert ledger_state(rig, made.uuid) == (("running", "n1", 1) if exists else ("error", "n1", 0))
    assert all(settled_at for _, settled_at in rig.charges(made.uuid))
    assert isinstance(create_instance(rig.context, "system", second, by=FLEET), Refusal) is exists


def test_domain_of_a_pending_instance_is_only_reported(rig: Rig) -> None:
    """A restored ledger can be older than the admission of such an instance."""
    rig.create("filler", disk_gb=600, **ON_N1)
    waits = rig.accept("waits", disk_gb=600, wait_for_capacity_seconds=600, **ON_N1)
    put(rig, "n1", replace(foreign("i"), uuid=waits.uuid, owned=True, state=DomainState.SHUT_OFF))

    compare(rig)
    compare(rig)

    assert ledger_state(rig, waits.uuid) == ("pending", None, 0)
    assert reported(rig) == [1, 0]


@pytest.mark.parametrize("before", [(), ("n1",), ("n1", "n1")])
def test_charge_follows_domain_that_was_moved_by_hand(rig: Rig, before: tuple[str, ...]) -> None:
    domain = put(rig, "n2", running(rig))
    rig.driver("n1").delete(domain.uuid)
    compare(rig, *before, "n2", "n1")
    assert ledger_state(rig, domain.uuid) == ("running", "n2", 1)
    assert (warnings(rig, "n2"), reported(rig)) == ([FOUND], [0, 0])


def test_audit_finds_a_false_disk_size_and_the_repair_follows_the_disk(rig: Rig) -> None:
    domain = put(rig, "n1", replace(running(rig, disk_gb=2), disk_gb=1))
    audit = domain_audit.audit(rig.context)
    assert [(found.kind, found.domain.real_disk_gb) for found in audit.differences] == [("disk_size", 1)]
    with pytest.raises(NotFound):
        audit.one("web", None, has_domain=True)

    domain_repairs.correct_size(rig.context, audit.false_size("web", None), "ann")

    assert_sizes(rig, domain.uuid, (domain.vcpus, domain.memory_mb, 1))
    assert domain_audit.audit(rig.context).differences == []
    with pytest.raises(Conflict, match="changed in the meantime"):
        domain_repairs.correct_size(rig.context, audit.false_size("web", None), "ann")


def test_disk_size_that_is_unreported_or_being_changed_is_no_difference(rig: Rig) -> None:
    domain = running(rig, disk_gb=2)
    node_id = rig.instance(domain.uuid).node_id
    assert rig.as_node("n1").call(compare_domains, node_id, [replace(domain, disk_gb=1, real_disk_gb=None)]) == {}

    resize_instance(rig.context, domain.uuid, {"disk_gb": 3}, by=FLEET)
    compare(rig)
    assert (rig.instance(domain.uuid).disk_gb, reported(rig)) == (3, [0, 0])


def test_node_cannot_claim_a_disk_beyond_its_own_size(rig: Rig) -> None:
    domain = put(rig, "n1", replace(running(rig, disk_gb=2), disk_gb=10**7))
    Comparison(rig.as_node("n1"), rig.drivers, list).compare([rig.instance(domain.uuid).node_id])
    assert (rig.instance(domain.uuid).disk_gb, reported(rig)) == (2, [1, 0])


def test_second_copy_is_reported_once_and_charged_only_if_first_is_off(rig: Rig) -> None:
    domain = put(rig, "n2", running(rig))
    compare(rig, "n2", "n1")
    rig.set_faults("n1", SILENT)
    compare(rig, "n2")
    assert (ledger_state(rig, domain.uuid), warnings(rig, "n2"), reported(rig)) == (
        ("running", "n1", 1),
        [DIFFERS],
        [0, 1],
    )

    rig.set_faults("n1", {})
    rig.driver("n1").stop(domain.uuid)
    compare(rig, "n2", "n1")
    assert (ledger_state(rig, domain.uuid), reported(rig)) == (("running", "n2", 1), [1, 0])

    audit = domain_audit.audit(rig.context)
    clean = domain_repairs.delete_domain(rig.context, audit, audit.one("web", None, has_domain=True), "ann")
    rig.carry_out(clean.uuid)
    assert (clean.step, rig.homes(domain.uuid)) == (KEEP_DISKS, ["n2"])


def compare_with_token(rig: Rig, name: str) -> None:
    node_id = node_registry.get(rig.db, name).node_id
    Comparison(NodeScope(rig.db, rig.context, name, node_id), rig.drivers, list).compare([node_id])


def test_token_takes_no_instance_of_another_node_but_recovers_its_own(rig: Rig) -> None:
    domain = put(rig, "n2", running(rig))
    rig.driver("n1").stop(domain.uuid)
    compare_with_token(rig, "n2")
    assert (ledger_state(rig, domain.uuid), reported(rig)) == (("running", "n1", 1), [0, 1])

    lost_node.give_up(rig.context, "n1", ADMIN)
    compare_with_token(rig, "n2")
    assert ledger_state(rig, domain.uuid)[::2] == ("lost", 0)
    assert DIFFERS not in [event.message for event in events.listing(rig.db, "instance", domain.uuid)]

    node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    compare_with_token(rig, "n1")
    rig.publish()
    assert ledger_state(rig, domain.uuid) == ("stopped", "n1", 1)


def test_operator_confirms_move_by_hand_to_node_with_token(rig: Rig) -> None:
    domain = put(rig, "n2", running(rig))
    rig.driver("n1").delete(domain.uuid)
    for name in ("n2", "n1", "n1", "n2"):
        compare_with_token(rig, name)
    assert ledger_state(rig, domain.uuid) == ("error", "n1", 0)

    domain_repairs.adopt_domain(rig.context, domain_audit.audit(rig.context).one("web", "n2", has_domain=True), "ann")
    assert ledger_state(rig, domain.uuid) == ("running", "n2", 1)


def test_vanished_guest_is_released_unless_its_charge_predates_worker(rig: Rig) -> None:
    old, new = running(rig, "old"), running(rig, "new")
    execute(rig.db, "UPDATE nodes SET worker_since = (SELECT MAX(placed_at) FROM charges)")
    for domain in (old, new):
        rig.driver("n1").delete(domain.uuid)
    compare(rig)
    assert (ledger_state(rig, new.uuid), reported(rig)) == (("running", "n1", 1), [2, 0])
    compare(rig)
    assert (ledger_state(rig, old.uuid), ledger_state(rig, new.uuid)) == (("running", "n1", 1), ("error", "n1", 0))

    domain_repairs.release_charge(
        rig.context, domain_audit.audit(rig.context).one("old", None, has_domain=False), "ann"
    )
    assert ledger_state(rig, old.uuid) == ("error", "n1", 0)


def test_external_instances_open_work_and_foreign_domains_are_left_alone(rig: Rig) -> None:
    uuids = [rig.create(external=True).uuid, rig.create().uuid, migrating(rig, 2).uuid]
    put(rig, "n1", foreign("mail"))
    compare(rig, "n1", "n2", "n1", "n2")
    assert [len(rig.charges(uuid)) for uuid in uuids] == [1, 1, 2]
    assert warnings(rig, "n1") + warnings(rig, "n2") == []


@pytest.mark.parametrize("listing", [1, 2])
def test_create_that_is_retried_during_comparison_keeps_its_charge(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, listing: int
) -> None:
    made = rig.create(**ON_N1)
    cancel_operation(rig.db, made.operation_id)
    execute(rig.db, "UPDATE operations SET state = 'failed'")
    real, calls = rig.driver("n1").domains, []

    def overtaken() -> Sequence[Domain]:
        calls.append(found := real())
        if len(calls) == listing:
            retry_operation(rig.db, made.operation_id)
            if listing == 1:
                rig.carry_out(made.operation_id)
        return found

    monkeypatch.setattr(rig.driver("n1"), "domains", overtaken)
    compare(rig, "n1")
    assert ledger_state(rig, made.uuid)[2] == 1
    assert listing == 2 or warnings(rig, "n1") == []


def test_comparisons_repeat_and_silent_node_does_not_stop_others(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    made = rig.create(placement={"node": "n2"})
    rig.carry_out(made.operation_id)
    rig.driver("n2").delete(made.uuid)
    rig.set_faults("n1", SILENT)
    for name in ("INTERVAL_SECONDS", "RETRY_SECONDS"):
        monkeypatch.setattr(domain_reports, name, 0.05)
    stop = threading.Event()
    thread = threading.Thread(
        target=Comparison(NodeScope(rig.db, rig.context), rig.drivers, lambda: rig.node_ids).run, args=(stop,)
    )
    thread.start()
    try:
        wait_until(lambda: not rig.charges(made.uuid), seconds=WAIT_SECONDS_MAX, what="the second comparison")
    finally:
        stop.set()
        thread.join()


def test_invalid_adoptions_change_nothing(rig: Rig) -> None:
    domain = put(rig, "n1", foreign("Old Wiki"))
    with pytest.raises(InvalidRequest, match="cannot name an instance"):
        adopt(rig.context, "n1", "Old Wiki", by=FLEET)
    for node, namespace in (("n2", None), ("n9", None), ("n1", "absent")):
        with pytest.raises(NotFound):
            adopt(rig.context, node, domain.uuid, name="wiki", namespace=namespace, by=FLEET)
    assert (rig.driver("n1").domains(), rig.charges(domain.uuid)) == ([domain], [])
    adopt(rig.context, "n1", "Old Wiki", name="wiki", by=FLEET)
    with pytest.raises(Conflict, match="already the instance wiki"):
        adopt(rig.context, "n1", "Old Wiki", name="other", by=FLEET)
    assert ledger_state(rig, domain.uuid) == ("running", "n1", 1)


def test_rebuild_prefers_running_copy_and_skips_ambiguous_domain(rig: Rig) -> None:
    request = {"namespace": "shop", "tags": {"role": "db"}, "metadata": {"older than the limit": "x" * 70_000}}
    db = put(rig, "n2", replace(foreign("db"), owned=True, request=request))
    put(rig, "n1", replace(db, state=DomainState.SHUT_OFF))
    put(rig, "n2", put(rig, "n1", replace(foreign("twice"), owned=True)))
    put(rig, "n1", foreign("mail"))

    rows = list(ledger_rebuild.rebuild(rig.context, domain_audit.audit(rig.context), "ann", dry_run=False))

    assert {(row["name"], row["result"]) for row in rows} == {("db", "restored"), ("twice", "skipped")}
    assert ledger_state(rig, db.uuid) == ("running", "n2", 1)
    assert (rig.instance(db.uuid).namespace, rig.instance(db.uuid).tags) == ("shop", {"role": "db"})


def test_rebuild_finds_the_resized_custom_resources_in_the_domain(rig: Rig) -> None:
    node_registry.update(rig.db, "n1", {"custom_resources": {"licence": 3}}, by=FLEET)
    uuid = running(rig, custom_resources={"licence": 1}, shutdown_seconds=900).uuid
    rig.carry_out(resize_instance(rig.context, uuid, {}, resources={"licence": 2}, by=FLEET).operation_id)
    (domain,) = rig.driver("n1").domains()
    unknown = put(rig, "n2", replace(foreign("db"), owned=True, request=domain.request))

    list(ledger_rebuild.rebuild(rig.context, domain_audit.audit(rig.context), "ann", dry_run=False))

    assert rig.instance(unknown.uuid).custom_resources == {"licence": 2}
    assert rig.instance(unknown.uuid).shutdown_seconds == 900
    assert (supply_setup.used(rig.db), rig.differences()) == ({"n1": 2, "n2": 2}, [])


def test_lost_node_releases_charges_and_guests_recover_on_return(rig: Rig) -> None:
    guest, doomed, creating = running(rig), running(rig), rig.create(**ON_N1)
    deleting = delete_instance(rig.context, doomed.uuid, None, by=FLEET)
    assert operations.lease(rig.db, creating.operation_id, "dead", 600)

    lost_node.give_up(rig.context, "n1", ADMIN)

    assert node_registry.get(rig.db, "n1") is None
    assert [ledger_state(rig, uuid)[::2] for uuid in (guest.uuid, doomed.uuid, creating.uuid)] == [
        ("lost", 0),
        ("deleted", 0),
        ("lost", 0),
    ]
    assert {rig.operation(uuid).state for uuid in (creating.operation_id, deleting.operation_id)} == {"cancelled"}
    assert (
        delete_instance(rig.context, creating.uuid, None, by=FLEET).state
        == rig.instance(creating.uuid).state
        == "deleted"
    )

    node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    compare(rig)
    rig.publish()
    assert (ledger_state(rig, guest.uuid), reported(rig)) == (("running", "n1", 1), [1, 0])


def test_running_worker_compares_node_that_is_registered_again(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    guest, stop, pauses = running(rig), threading.Event(), []

    def pause(seconds: float) -> None:
        if pauses:
            stop.set()
        else:
            lost_node.give_up(rig.context, "n1", ADMIN)
            node_registry.register(rig.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
        pauses.append(seconds)

    monkeypatch.setattr(stop, "wait", pause)
    Comparison(NodeScope(rig.db, rig.context), rig.drivers, lambda: rig.node_ids).run(stop)
    rig.publish()
    assert ledger_state(rig, guest.uuid) == ("running", "n1", 1)


@pytest.mark.parametrize("steps", [0, 1, 2])
@pytest.mark.parametrize("lost", ["n1", "n2"])
def test_migrating_guest_survives_if_it_is_not_on_lost_node(rig: Rig, lost: str, steps: int) -> None:
    move = migrating(rig, steps)
    (home,) = rig.homes(move.uuid)
    lost_node.give_up(rig.context, lost, ADMIN)
    assert ledger_state(rig, move.uuid) == (("lost", lost, 0) if home == lost else ("running", home, 1))
    assert rig.operation(move.operation_id).state == "cancelled"


def test_delete_that_waited_on_lost_node_goes_to_guest(rig: Rig) -> None:
    move = migrating(rig, 2)
    delete_instance(rig.context, move.uuid, None, by=FLEET)
    lost_node.give_up(rig.context, "n1", ADMIN)
    rig.carry_out(delete_instance(rig.context, move.uuid, None, by=FLEET).operation_id)
    assert (ledger_state(rig, move.uuid), rig.homes(move.uuid)) == (("deleted", "n2", 0), [])


@pytest.mark.system
def test_commands_work_with_real_worker_and_api(
    rig: Rig, start_api: StartApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fleet(command: str) -> tuple[int, Any]:
        capsys.readouterr()
        code = run(["--json", *command.split()])
        return code, json.loads(capsys.readouterr().out or "{}")

    api = start_api()
    access = {
        "FLEET_URL": f"http://127.0.0.1:{api.port}",
        "FLEET_KEY_FILE": str(rig.folder / "admin.key"),
        "XDG_CACHE_HOME": str(rig.folder),
    }
    for name, value in (rig.environment | access).items():
        monkeypatch.setenv(name, value)
    moved, mail = put(rig, "n2", running(rig)), put(rig, "n1", foreign("mail"))
    forgotten = put(rig, "n1", replace(foreign("forgotten"), owned=True))
    rig.driver("n1").delete(moved.uuid)
    code, found = fleet("ctl audit-domains")
    assert (code, list(found["unanswered"])) == (1, ["n1", "n2"])

    # The first comparison of n2 asks n1 whether the guest has left, and the next one comes minutes later.
    rig.start("worker", "--nodes", "n1")
    wait_until(
        lambda: "n1" not in fleet("ctl audit-domains")[1]["unanswered"], seconds=WAIT_SECONDS_MAX, what="n1 answers"
    )
    rig.start("worker", "--nodes", "n2")
    wait_until(lambda: rig.instance(moved.uuid).node == "n2", seconds=WAIT_SECONDS_MAX, what="the first comparison")
    wait_until(lambda: not fleet("ctl audit-domains")[1]["unanswered"], seconds=WAIT_SECONDS_MAX, what="answers")
    code, found = fleet("ctl audit-domains")
    assert (code, {row["name"]: row["difference"] for row in found["items"]}) == (
        1,
        {"mail": "foreign", "forgotten": "no_charge"},
    )
    assert "adopt it first" in fleet("ctl audit-domains --delete mail")[1]["detail"]
    assert fleet("ctl audit-domains --delete mail --adopt forgotten")[0] == 2
    with monkeypatch.context() as terminal:
        terminal.setattr("sys.stdin", Mock(isatty=lambda: True, readline=lambda: "n\n"))
        terminal.setattr("sys.stderr.isatty", lambda: True)
        assert fleet("ctl audit-domains --delete forgotten")[0] == 2
    assert (fleet("ctl rebuild-ledger --dry-run")[0], rig.charges(forgotten.uuid)) == (0, [])
    assert fleet("ctl rebuild-ledger")[1]["items"][0]["result"] == "restored"
    assert fleet("instance adopt n1 mail")[1]["origin"] == "adopted"
    assert fleet("instance adopt n1 mail")[1]["status"] == 409
    assert fleet("ctl audit-domains --correct-size mail")[1]["detail"].endswith("a false disk size named mail")
    assert fleet("ctl audit-domains") == (0, {"items": [], "unanswered": {}})
    assert "was adopted" in fleet("instance events mail --why")[1]["sentences"][0]
    deleted = fleet("instance delete mail --delete-disks --wait")[1]
    assert (rig.operation(deleted["operation_id"]).step, rig.homes(mail.uuid)) == (DELETE_DISKS, [])
    assert [fleet(f"node remove n2 {flags}")[0] for flags in ("", "--lost", "--lost --yes")] == [1, 2, 1]
    assert ledger_state(rig, moved.uuid) == ("running", "n2", 1)
