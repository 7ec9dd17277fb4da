"""Which guests a node ends for a broken storage. `tests/overlap/test_broken_hosts.py` has the whole way."""

from types import SimpleNamespace
from unittest.mock import Mock

from fleet.agent.fencing import unblocking
from fleet.model.domains.domain import DomainState


def test_guest_that_resumes_during_the_earlier_stops_keeps_running(monkeypatch):
    monkeypatch.setattr(unblocking, "PARALLEL_STOPS", 1)
    domains = {uuid: SimpleNamespace(uuid=uuid, state=DomainState.RUNNING) for uuid in "ab"}
    lost = {"a", "b"}

    def stop(uuid, *, force):
        domains[uuid].state = DomainState.SHUT_OFF
        lost.discard("b")

    worker = Mock(heartbeat=SimpleNamespace(held={}))
    worker.hypervisor_of.return_value = SimpleNamespace(domains=domains.values, stop=stop)
    worker.control.call = lambda _call, _node, uuid: uuid in lost

    assert unblocking.Unblocker(worker).end_guests(["a", "b"]) == {"ended": ["a"]}
