"""Faults of earlier releases, put back into today's code. They show that the simulation can find such faults."""

from dataclasses import replace
from types import SimpleNamespace

from fleet.agent.engine import safeguard
from fleet.ledger.nodes import returning
from fleet.ledger.records import operations
from fleet.ledger.records.queue import migration
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.lifecycle import OperationKind
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.operations.creation import fork
from fleet.services.operations.engine import awaited_copies, storage_waits
from fleet.services.recovery import lost_instances, lost_node, removed_node
from tests.overlap.hosts import Host


def recovery_takes_the_first_move_for_the_holder(monkeypatch):
    def reservation(db, uuid):
        found = migration.reservation(db, uuid)
        kinds = {OperationKind.MIGRATE, OperationKind.EVACUATE}
        moves = (operation.uuid for operation in operations.unfinished(db, uuid) if operation.kind in kinds)
        return found and replace(found, holder=next(moves, None))

    for module in (lost_instances, lost_node):
        monkeypatch.setattr(module, "migration", SimpleNamespace(**{**vars(migration), "reservation": reservation}))


def removing_a_node_strands_its_work(monkeypatch):
    monkeypatch.setattr(removed_node, "end_stranded", lambda _ctx: None)


def a_returning_node_opens_at_once(monkeypatch):
    monkeypatch.setattr(returning, "awaits_comparison", lambda _source, _node_id: False)


def a_fork_keeps_the_size_of_a_cancelled_resize(monkeypatch):
    monkeypatch.setattr(fork, "smaller", lambda _of_source, reserved: reserved)


def an_evacuation_undoes_a_rollback(monkeypatch):
    def latest(db, instance):
        snapshot = disk_snapshots.latest(db, instance.uuid)
        return history.Ancestor(snapshot, is_certain=True) if snapshot else newest_ancestor(db, instance)

    newest_ancestor = history.newest_ancestor
    monkeypatch.setattr(history, "newest_ancestor", latest)


def a_delete_goes_on_after_a_failed_copy(monkeypatch):
    monkeypatch.setattr(awaited_copies, "failure", lambda _db, _operation: None)


def a_restore_takes_a_name_for_the_disk(monkeypatch):
    monkeypatch.setattr(DiskSnapshot, "namesakes", lambda *_args: [])


def the_rotation_drops_the_last_copy_of_a_disk(monkeypatch):
    monkeypatch.setattr(catalogue, "keep_last_copies", lambda _db, _instance_uuid: None)


def an_operation_waits_for_its_pool_whatever_happens(monkeypatch):
    monkeypatch.setattr(storage_waits, "_end_without_storage", lambda _operation, _ending: None)


def a_worker_takes_the_word_of_the_ledger(monkeypatch):
    monkeypatch.setattr(safeguard, "require_sole_user", lambda *_args, **_kwargs: None)
    monkeypatch.setattr(Host, "_require_unlocked", lambda *_args: None)
