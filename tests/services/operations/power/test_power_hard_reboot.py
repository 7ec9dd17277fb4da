"""`reboot --hard` on simulated nodes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.engine.cancel import cancel
from tests.servers import wait_until
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import domain_of, idle, power, running
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path, mariadb_ledger_url, redis_url):
    made = Rig(tmp_path, mariadb_ledger_url, redis_url)
    yield made
    made.close()


@pytest.fixture
def uuid(rig):
    return running(rig, "n1", sleep_after_idle_seconds=60)


def test_it_ends_a_stop_that_waits_for_the_guest(rig, uuid):
    rig.set_faults("n1", {"delays": {"shutdown": WAIT_SECONDS_MAX}})
    stop = power(rig, uuid, "stop")
    with ThreadPoolExecutor(1) as pool:
        stopping = pool.submit(rig.carry_out, stop)
        wait_until(lambda: rig.operation(stop).was_leased, seconds=WAIT_SECONDS_MAX, what="the stop begins")
        reboot = power(rig, uuid, "reboot", force=True)
        assert stopping.result() is WorkResult.CANCELLED

    assert power(rig, uuid, "reboot", force=True) == reboot
    assert rig.carry_out(reboot) is WorkResult.DONE
    assert domain_of(rig, uuid).state is DomainState.RUNNING


def test_it_replaces_waiting_requests_and_gives_way_to_a_forced_stop(rig, uuid):
    earlier = [power(rig, uuid, "reboot"), power(rig, uuid, "stop"), power(rig, uuid, "reboot", force=True)]
    stop = power(rig, uuid, "stop", force=True)

    assert [rig.operation(operation).state for operation in earlier] == ["cancelled"] * 3
    with pytest.raises(Conflict, match="stopped"):
        power(rig, uuid, "reboot", force=True)
    assert rig.carry_out(stop) is WorkResult.DONE


def test_it_boots_a_sleeping_guest_without_restoring_it(rig, uuid):
    rig.carry_out(*idle(rig, uuid))
    assert rig.carry_out(power(rig, uuid, "reboot", force=True)) is WorkResult.DONE
    assert rig.instance(uuid).shown_state == "running"


def test_cancelled_or_overdue_one_does_not_touch_the_guest(rig, uuid):
    rig.set_faults("n1", {"failures": {"stop": {"probability": 1}}})
    assert cancel(rig.context, rig.operation(power(rig, uuid, "reboot", force=True)), by=FLEET).state == "cancelled"

    reboot = power(rig, uuid, "reboot", force=True)
    execute(rig.db, "UPDATE operations SET deadline_at = 1 WHERE uuid = :uuid", uuid=reboot)
    assert rig.carry_out(reboot) is WorkResult.FAILED
    assert "deadline" in rig.operation(reboot).error


def test_guest_whose_power_was_cut_starts_even_after_the_deadline(rig, uuid):
    rig.set_faults("n1", {"script": [{"call": "start", "nth": 1}]})
    reboot = power(rig, uuid, "reboot", force=True)
    assert rig.carry_out(reboot) is WorkResult.RETRY
    assert domain_of(rig, uuid).state is DomainState.SHUT_OFF

    execute(rig.db, "UPDATE operations SET deadline_at = 1, next_attempt_at = 1 WHERE uuid = :uuid", uuid=reboot)
    assert rig.carry_out(reboot) is WorkResult.DONE
    assert domain_of(rig, uuid).state is DomainState.RUNNING
