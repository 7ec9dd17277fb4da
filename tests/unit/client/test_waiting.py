"""How each wait ends."""

import pytest

from fleet.client import NotFound, WaitFailed, WaitTimeout, waiting
from tests.support.api.scripted_api import DROPPED

CREATING = {"uuid": "u", "state": "creating", "operation_id": "op"}
OPERATION = {"uuid": "op", "kind": "create", "requested_kind": "create", "instance_uuid": "u", "state": "running"}
PENDING = {"uuid": "u", "name": "web", "state": "pending", "node": None}
RUNNING = PENDING | {"state": "running", "node": "n1"}


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    for name in ("POLL_SECONDS", "OPERATION_POLL_SECONDS", "ADDRESS_POLL_SECONDS"):
        monkeypatch.setattr(waiting, name, 0)


def ok(*bodies):
    return [(200, body, {}) for body in bodies]


def create(client):
    return client.instances.create("web", cpus=1, memory_mb=64)


def test_wait_follows_a_create_from_the_queue_to_its_end(client, api):
    operations = {"items": [OPERATION], "next_cursor": None}
    api.answers = ok(PENDING, PENDING, RUNNING, operations, OPERATION, OPERATION | {"state": "done"}, RUNNING)
    seen = []

    assert create(client).wait(on_poll=seen.append).node == "n1"
    assert ([operation.state for operation in seen], api.answers) == (["running"], [])


def test_wait_outlasts_a_restart_of_the_api(client, api):
    outage = [*6 * [DROPPED], *3 * [(502, "Bad Gateway", {})]]
    api.answers = [*ok(CREATING), *outage, *ok(OPERATION | {"state": "done"}, RUNNING)]

    assert create(client).wait().state == "running"


def test_default_wait_grows_by_the_shutdowns_ahead_of_it(client, api, monkeypatch):
    start = OPERATION | {"kind": "start", "created_at": "2026-01-02T00:00:00Z"}
    stop = OPERATION | {"kind": "stop", "created_at": "2026-01-01T00:00:00Z", "shutdown_seconds": 600}
    ended_before = stop | {"finished_at": "2026-01-01T00:01:00Z"}
    behind = stop | {"created_at": "2026-01-03T00:00:00Z"}
    api.answers = ok({"items": [behind, start, stop, ended_before], "next_cursor": None})
    limits = []

    def poll_once(_session, _path, timeout, _interval=None):
        limits.append(timeout)
        yield start

    monkeypatch.setattr(waiting, "poll", poll_once)
    with pytest.raises(WaitTimeout, match="after 15min"):
        client.operations.wait("op")
    assert limits == [300, 600]


def test_wait_ends_at_any_other_refusal(client, api):
    api.answers = [(404, {"code": "not_found", "status": 404}, {})]

    with pytest.raises(NotFound):
        client.operations.wait("op")


@pytest.mark.parametrize(
    ("answers", "kind", "text"),
    [
        ((CREATING, OPERATION), WaitTimeout, "create of instance web is not done after 0s"),
        ((CREATING, OPERATION | {"state": "failed", "error": "no disk"}), WaitFailed, "web failed: no disk"),
        ((CREATING, OPERATION | {"state": "new", "finished_at": "2026-01-01T00:00:00Z"}), WaitFailed, "failed: new"),
        ((PENDING, PENDING), WaitTimeout, "has no node"),
        ((PENDING, PENDING | {"state": "error", "error": "expired"}), WaitFailed, "failed: expired"),
    ],
)
def test_unsuccessful_wait_names_the_instance(client, api, answers, kind, text):
    api.answers = ok(*answers)

    with pytest.raises(kind, match=text) as raised:
        create(client).wait(timeout=0)

    assert raised.value.uuid == "u"


def test_wait_for_an_address_ignores_what_is_none(client, api):
    api.answers = ok(RUNNING, RUNNING | {"addresses": ["::1%$(id)"]}, RUNNING | {"addresses": ["192.0.2.7"]})

    assert client.instances.wait_for_address("web").known_addresses == ["192.0.2.7"]


def test_failed_task_says_which_instances_stayed(client, api):
    moves = [{"name": "a", "state": "done"}, {"name": "b", "state": "failed", "why": "it is pinned", "from": "n1"}]
    api.answers = ok({"id": "t", "kind": "drain", "node": "n1", "state": "failed", "reason": "1 stays", "moves": moves})

    with pytest.raises(WaitFailed) as raised:
        client.tasks.wait("t")

    assert str(raised.value) == "drain n1 failed: 1 stays\n  b: it is pinned"
    assert (raised.value.uuid, raised.value.last.moves[1].source) == ("t", "n1")
