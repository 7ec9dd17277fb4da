"""The attached console from the client to the worker's sessions, on a real API and Redis. The guests are stand-ins."""

import json
import signal
import subprocess
import time
from contextlib import ExitStack

import pytest
from websockets.exceptions import ConnectionClosed

from fleet.agent.console import attach
from fleet.api.throttles import CONSOLES_OF_NAMESPACE_MAX
from fleet.ledger.nodes import node_registry
from tests.servers import wait_until
from tests.support.api.console_rig import SECONDS_MAX, close_frame, console_rig
from tests.support.api.served import As
from tests.support.ledger import fleet_setup
from tests.support.programs.terminal import ESCAPE, Terminal

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def rig(tmp_path_factory, redis_server):
    with console_rig(tmp_path_factory.mktemp("attach"), redis_server.program, "console") as made:
        yield made


@pytest.fixture
def namespace(new_name):
    return new_name("ns")


@pytest.fixture
def tenant(rig, namespace):
    with rig.api.namespace(namespace) as caller:
        yield caller


def echo(websocket, keys):
    websocket.send(keys)
    output = b""
    while len(output) < len(keys):
        message = websocket.recv(SECONDS_MAX)
        if isinstance(message, bytes):
            output += message
    return output


def test_only_owner_and_admin_attach_and_each_is_audited_without_content(rig, tenant, namespace, new_name):
    uuid = rig.guest(tenant)
    with rig.api.namespace(new_name("ns")) as stranger:
        assert rig.refusal(stranger.token, uuid) == (404, "no such instance")
    assert rig.refusal("wrong", uuid)[0] == 401
    assert rig.refusal(rig.admin.post("/nodes/real/token").json()["token"], uuid)[0] == 403
    assert not rig.driver.ports[uuid].is_open

    with rig.attach(tenant.token, uuid) as first:
        assert echo(first, b"hunter2") == b"HUNTER2"
        with rig.attach(rig.admin.token, uuid) as second:
            assert close_frame(first).code == 4001
            assert echo(second, b"a") == b"A"

    events = rig.audit(uuid, 4)
    of_tenant = [event for event in events if event["payload"]["by"] == f"{namespace}/first"]
    assert [event["message"] for event in of_tenant] == ["console attached", "console detached"]
    assert sorted(event["payload"].get("reason", "") for event in events) == ["", "", "detached", "taken_over"]
    assert "hunter2" not in (json.dumps(events) + rig.api.log.read_text()).lower()
    wait_until(lambda: not rig.driver.ports[uuid].is_open, seconds=SECONDS_MAX, what="the port is closed")


@pytest.mark.parametrize(
    ("node", "state", "status", "words"),
    [
        ("real", "stopped", 409, "the instance is stopped; start it"),
        ("real", "creating", 409, "only a running guest"),
        ("simulated", "running", 409, "runs no real guests"),
        ("silent", "running", 503, "(sf-worker) does not run"),
    ],
)
def test_refusal_says_why(rig, node, state, status, words):
    found, detail = rig.refusal(rig.admin.token, rig.guest(rig.admin, node, state))

    assert found == status
    assert words in detail


def test_browser_sends_its_token_as_a_subprotocol_and_gets_refusals_as_messages(rig, tenant, namespace):
    uuid = rig.guest(tenant)
    key = rig.admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "wall", "read_only": True}).json()["key"]
    with As.login(rig.api.url, namespace, key) as reader:
        cases = [("", uuid, 401), ("wrong", uuid, 401), (reader.token, uuid, 403), (tenant.token, "absent", 404)]
    for token, target, status in [*cases, (tenant.token, rig.guest(tenant, state="stopped"), 409)]:
        with rig.attach_as_browser(token, target) as refused:
            message = json.loads(refused.recv(SECONDS_MAX))
            assert (message["type"], message["problem"]["status"]) == ("refused", status)
            assert close_frame(refused).code == 4000
    assert not rig.driver.ports[uuid].is_open

    with rig.attach_as_browser(tenant.token, uuid) as websocket:
        assert websocket.subprotocol == "fleet.console"
        assert json.loads(websocket.recv(SECONDS_MAX)) == {"type": "attached"}
        assert echo(websocket, b"a") == b"A"
    assert tenant.token not in rig.api.log.read_text()


@pytest.mark.parametrize(("withdrawn", "words"), [("output", "fleet ctl redis-acl"), ("subscribe", "+subscribe")])
def test_missing_redis_rule_is_named(rig, withdrawn, words):
    uuid = rig.guest(rig.admin)
    node_id = node_registry.get(rig.db, "real").node_id
    rules = {
        "output": ["-publish", f"(&node:{node_id}:questions +publish)"],
        "subscribe": ["-subscribe", f"(&node:{node_id}:questions +subscribe)"],
    }
    with rig.redis.connect() as client:
        client.execute_command("ACL", "SETUSER", "default", *rules[withdrawn])
        try:
            assert words in rig.refusal(rig.admin.token, uuid)[1]
        finally:
            client.execute_command("ACL", "SETUSER", "default", "+@all")


def test_no_key_press_passes_once_revocation_has_answered(rig, tenant, namespace):
    uuid = rig.guest(tenant)
    with rig.attach(tenant.token, uuid) as websocket:
        assert echo(websocket, b"before") == b"BEFORE"

        assert rig.admin.delete(f"/auth/namespaces/{namespace}/keys/first").status_code == 204

        with pytest.raises(ConnectionClosed) as closed:
            echo(websocket, b"after")
    assert closed.value.rcvd.code == 4002
    assert rig.audit(uuid)[-1]["payload"]["reason"] == "key_ended"
    assert rig.driver.ports[uuid].received == b"before"


def test_idle_session_ends_with_its_key(rig, tenant, namespace):
    uuid = rig.guest(tenant)
    with rig.attach(tenant.token, uuid) as websocket:
        fleet_setup.execute(rig.db, f"UPDATE namespace_keys SET expires_at = 1 WHERE namespace = '{namespace}'")

        assert close_frame(websocket).code == 4002


def test_console_needs_the_tag_of_its_key_and_ends_without_it(rig, tenant, namespace):
    uuid = rig.guest(tenant)
    body = {"name": "contractor", "role": "operator", "tag": "role=web"}
    key = tenant.post(f"/auth/namespaces/{namespace}/keys", body).json()["key"]
    with As.login(rig.api.url, namespace, key) as contractor:
        assert rig.refusal(contractor.token, uuid) == (404, "no such instance")
        tenant.call("PATCH", f"/instances/{uuid}", {"tags": {"role": "web"}}).raise_for_status()

        with rig.attach(contractor.token, uuid) as websocket:
            assert echo(websocket, b"a") == b"A"
            tenant.call("PATCH", f"/instances/{uuid}", {"tags": {"role": "db"}}).raise_for_status()

            assert close_frame(websocket).code == 4002


def test_flooding_guest_with_stalled_reader_delays_no_other_instance(rig, tenant):
    loud = rig.guest(tenant)
    quiet = rig.guest(tenant)
    port = rig.driver.ports[loud]
    with (
        rig.attach(tenant.token, loud, max_queue=1, ping_interval=None) as stalled,
        rig.attach(tenant.token, quiet) as other,
    ):
        port.floods = True
        # More than all buffers on the way can hold, so the guest is being read although its client reads nothing.
        while port.flooded_bytes < 32 * 1024**2:
            began = time.monotonic()
            assert echo(other, b"a") == b"A"
            assert time.monotonic() - began < 10  # a shared queue or thread would wait for the stalled reader's minute
        with rig.redis.connect() as client:
            assert sum(int(one["omem"]) for one in client.client_list()) < 1024**2
        port.floods = False
        port.has_stopped = True

        messages = list(stalled)
    skipped_bytes = sum(json.loads(message)["bytes"] for message in messages if isinstance(message, str))
    shown_bytes = sum(len(message) for message in messages if isinstance(message, bytes))
    assert skipped_bytes > 0
    assert shown_bytes + skipped_bytes == port.flooded_bytes


def test_limits_hold_for_namespace_and_node_but_spare_admin(rig, tenant, monkeypatch):
    uuids = [rig.guest(tenant) for _ in range(CONSOLES_OF_NAMESPACE_MAX + 1)]
    last = uuids.pop()
    with ExitStack() as stack:
        for uuid in uuids[: attach.SESSIONS_OF_NAMESPACE_MAX]:
            stack.enter_context(rig.attach(tenant.token, uuid))
        assert rig.refusal(tenant.token, last) == (
            429,
            "the namespace has 8 consoles attached on this node, which is the limit",
        )

        monkeypatch.setattr(attach, "SESSIONS_OF_NAMESPACE_MAX", 100)
        monkeypatch.setattr(attach, "SESSIONS_MAX", 8)
        assert "node has 8 consoles" in rig.refusal(tenant.token, last)[1]
        rig.attach(rig.admin.token, last).close()

        monkeypatch.setattr(attach, "SESSIONS_MAX", 100)
        for uuid in uuids[8:]:
            stack.enter_context(rig.attach(tenant.token, uuid))
        assert "namespace has 16 consoles" in rig.refusal(tenant.token, last)[1]
    for uuid in uuids:
        wait_until(lambda uuid=uuid: not rig.driver.ports[uuid].is_open, seconds=SECONDS_MAX, what="the port is closed")


def test_pipe_carries_every_byte_and_ends_when_guest_is_quiet(rig):
    command, environment = rig.command(rig.guest(rig.admin))
    data = bytes(range(256)) * 40  # more than the windows, and with Ctrl-]

    done = subprocess.run(command, input=data, env=environment, capture_output=True, timeout=120, check=True)

    assert (done.stdout, done.stderr) == (data.upper(), b"")


def test_guest_that_does_not_answer_is_explained_and_stays_attached(rig):
    uuid = rig.guest(rig.admin)
    port = rig.driver.ports[uuid]
    port.write = lambda _data: None  # as before its kernel has opened the port

    with Terminal(*rig.command(uuid)) as terminal:
        terminal.expect(b"Ctrl-]")
        terminal.press(b"\r")
        terminal.expect(b"it may still be booting")
        port.received = b"booted"
        terminal.expect(b"BOOTED")


@pytest.mark.parametrize(("number", "exit_code"), [(None, 0), (signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_terminal_is_raw_and_is_restored(rig, number, exit_code):
    with Terminal(*rig.command(rig.guest(rig.admin))) as terminal:
        terminal.expect(b"Ctrl-]")
        terminal.press(b"a\x03\r")
        terminal.expect(b"A\x03\r")
        assert not terminal.is_restored

        if number is None:
            terminal.press(ESCAPE)
        else:
            terminal.process.send_signal(number)

        assert terminal.exit_code() == exit_code
        assert terminal.is_restored


def test_paused_guest_is_attached_with_the_reason_for_its_silence_and_another_escape_key(rig):
    uuid = rig.guest(rig.admin)
    fleet_setup.execute(rig.db, f"UPDATE instances SET pause_reason = 'user' WHERE uuid = '{uuid}'")

    command, *rest = rig.command(uuid)

    with Terminal([*command, "--escape", "ctrl-x"], *rest) as terminal:
        terminal.expect(b"which is paused (user); Ctrl-X ends the connection\r\nThe guest is paused: somebody")
        terminal.press(ESCAPE + b"a")
        terminal.expect(ESCAPE + b"A")
        terminal.press(b"\x18")

        assert terminal.exit_code() == 0


def test_api_that_stops_ends_and_audits_its_sessions(rig):
    uuid = rig.guest(rig.admin)
    with Terminal(*rig.command(uuid)) as terminal:
        terminal.expect(b"Ctrl-]")

        assert rig.api.stop() == 0
        rig.api.start()

        terminal.expect(b"the API is shutting down")
        assert terminal.exit_code() == 1
        assert terminal.is_restored
    assert rig.audit(uuid)[-1]["payload"]["reason"] == "api_stopped"
