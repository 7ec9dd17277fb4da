"""The bandwidth and pause that the source's driver gets, and what users learn of its throttle."""

from itertools import count

import pytest

from fleet.api.routers.operations import OperationAnswer
from fleet.api.routers.tasks import task_answer
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import ProgressReport
from fleet.services.operations.moves.finish_migration import finish
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.tasks import steps
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import begin, carry_on

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def before_the_copy(site, monkeypatch, action):
    migrate = site.driver("n1").migrate

    def act_and_migrate(spec):
        action(spec)
        migrate(spec)

    monkeypatch.setattr(site.driver("n1"), "migrate", act_and_migrate)


def test_a_drain_obeys_the_default_bandwidth_and_a_request_replaces_it(site, monkeypatch):
    cluster_config.store(site.db, "MIGRATION_BANDWIDTH_MB", "50", by=FLEET)
    cluster_config.store(site.db, "MIGRATION_THROTTLE_SECONDS", "90", by=FLEET)
    site.context.configuration.forget()
    limited, unlimited, _drained = site.fill(3)
    limits = []
    before_the_copy(site, monkeypatch, lambda spec: limits.append((spec.bandwidth_mb, spec.throttle_seconds)))

    first = migrate_instance(site.context, site.instance(limited), bandwidth_mb=7, by=FLEET)
    assert migrate_instance(site.context, site.instance(limited), bandwidth_mb=7, by=FLEET) == first
    with pytest.raises(Conflict, match="migrating already"):
        migrate_instance(site.context, site.instance(limited), bandwidth_mb=8, by=FLEET)
    carry_on(site, first.operation_id)
    carry_on(site, migrate_instance(site.context, site.instance(unlimited), bandwidth_mb=0, by=FLEET).operation_id)
    site.run(site.drain())

    assert limits == [(7, 90), (0, 90), (50, 90)]


def test_throttle_is_shown_and_a_finish_reaches_the_running_copy(site, monkeypatch):
    site.fill(1)
    task = site.step(site.drain())
    operation = task.moves[0].operation_id
    seen = []

    def throttle(spec):
        for percent in (40, 30):
            spec.progress(ProgressReport("copying", 93, throttle_percent=percent))
        answer = OperationAnswer.of(site.operation(operation))
        seen.append((answer.progress, answer.progress_percent, answer.throttle_percent))
        seen.append(task_answer(steps.get(site.context, task.id)).moves[0].throttle_percent)
        seen.append(spec.allowed_pause())
        finish(site.context, site.operation(operation), 20, by=FLEET)
        seen.append(spec.allowed_pause())

    before_the_copy(site, monkeypatch, throttle)
    site.carry_out(operation)
    site.carry_out(operation, monotonic=count().__next__)

    assert carry_on(site, operation) is WorkResult.DONE
    assert seen == [("copying, guest throttled by 30 %: 93 %", 93, 30), 30, None, 20]
    assert site.operation(operation).warnings == ["the migration has throttled the guest's vCPUs by up to 40 %"]
    with pytest.raises(Conflict, match="this one is done"):
        finish(site.context, site.operation(operation), 20, by=FLEET)


def test_a_finish_before_the_copy_is_kept(site, monkeypatch):
    operation = begin(site, *site.fill(1))
    pauses = []
    before_the_copy(site, monkeypatch, lambda spec: pauses.append((spec.allowed_pause(), spec.buffered_disks)))

    def finish_and_receive(*_arguments, **_options):
        finish(site.context, site.operation(operation), 5, by=FLEET)
        return ["root"]

    monkeypatch.setattr(site.driver(site.operation(operation).node), "receive", finish_and_receive)
    site.carry_out(operation, node="")  # a worker with a database account keeps the parameters of its lease

    assert carry_on(site, operation) is WorkResult.DONE
    assert pauses == [(5, ("root",))]
