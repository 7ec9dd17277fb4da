"""The start of `sf-resources`."""

import subprocess
import sys
from threading import Event
from unittest.mock import Mock

from daemons import resources
from fleet.agent.node.sampler import RealNode
from fleet.agent.watches import panic_watch, scratch_watch
from fleet.model.domains.domain import DomainState
from fleet.model.storage.pool_setting import RbdLocation


def test_panicked_guest_is_resumed_without_the_worker_and_the_api(monkeypatch):
    def crashed(uuid, **fields):
        defaults = {"owned": True, "adopted": False, "restarts": False}
        return Mock(uuid=uuid, state=DomainState.CRASHED, **(defaults | fields))

    def wait_in_vain(_what, _ping):
        stop.wait(30)
        stop.set()
        return False

    stop = Event()
    driver = Mock(served_domains=set)
    others = [crashed("foreign", owned=False), crashed("adopted", adopted=True), crashed("policy", restarts=True)]
    driver.domains.return_value = [*others, crashed("plain")]
    driver.end_panic.side_effect = lambda _uuid, resume: stop.set()
    daemon = Mock(prepared=Mock(RealNode, hypervisor=driver, is_hypervisor=True), once=False, stop=stop)
    daemon.wait_for.side_effect = wait_in_vain
    monkeypatch.setattr(panic_watch.PanicWatch, "look_seconds", 0.01)
    monkeypatch.setattr(resources, "NodeApiClient", Mock())

    resources.serve(Mock(database_url="", node_storage_pools={}), daemon)

    driver.end_panic.assert_called_once_with("plain", resume=True)


def test_copy_is_checked_without_the_api_although_the_pool_of_another_hangs(monkeypatch):
    def check(uuid):
        if stop.is_set():  # the hanging check has ended, so the last look may begin another
            return
        checked.append(uuid)
        if uuid == "hanging":
            stop.wait()
        elif "hanging" in checked and checked.count(uuid) >= 3:
            stop.set()

    def wait_in_vain(_what, _ping):
        stop.wait(30)
        stop.set()
        return False

    stop = Event()
    checked = []
    driver = Mock(served_domains=lambda: {"hanging", "sound"}, end_copy_without_room=check)
    daemon = Mock(prepared=Mock(RealNode, hypervisor=driver, is_hypervisor=True), once=False, stop=stop)
    daemon.wait_for.side_effect = wait_in_vain
    monkeypatch.setattr(scratch_watch, "LOOK_SECONDS", 0.01)
    monkeypatch.setattr(scratch_watch, "IDLE_LOOK_SECONDS", 0.01)
    monkeypatch.setattr(resources, "NodeApiClient", Mock())

    resources.serve(Mock(database_url="", node_storage_pools={}), daemon)

    assert checked.count("sound") >= 3
    assert checked.count("hanging") == 1


def test_node_with_rbd_watches_for_departures(monkeypatch):
    watching = Event()
    daemon = Mock(prepared=Mock(RealNode, hypervisor=Mock(), is_hypervisor=True), once=False)
    for name in ("NodeApiClient", "Resources", "PanicWatch", "ScratchWatch", "ArrivalWatch"):
        monkeypatch.setattr(resources, name, Mock())
    monkeypatch.setattr(resources.DepartureWatch, "run", lambda _watch, _stop: watching.set())

    resources.serve(Mock(database_url="", node_storage_pools={"vms": Mock(RbdLocation)}), daemon)

    assert watching.wait(30)


def test_daemon_loads_no_scheduler_queue_or_ledger():
    """They would slow its start, and take memory on every hypervisor."""
    program = "import sys, daemons.resources; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60).split()

    assert {"fleet.services.base.context", "redis", "rq", "numpy", "fleet.ledger", "sqlalchemy"}.isdisjoint(modules)
