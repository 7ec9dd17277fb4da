"""A screen from the viewer to the worker's pump, on a real API and Redis. The test plays QEMU's VNC server."""

import json
import random
import re
import socket
import sqlite3
import struct
import subprocess
from contextlib import ExitStack, closing, contextmanager, suppress
from unittest.mock import Mock, patch

import pytest
from websockets.exceptions import ConnectionClosed

from fleet.agent.console import attach
from fleet.cli.console.vnc_login import WRONG_PASSWORDS_MAX, response_to
from fleet.model.console.display import NoScreen
from fleet.model.console.screen_limits import OPEN_SCREEN_SECONDS
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.queue.console import SCREEN_OUTPUT_WINDOW_BYTES, ConsoleChannel
from fleet.services.operations.node.attach import SCREENS_OF_NAMESPACE_MAX
from fleet.time_limit import in_thread
from tests.servers import wait_until
from tests.support.api.console_rig import SECONDS_MAX, close_frame, console_rig
from tests.support.api.served import As

pytestmark = pytest.mark.system

PERSISTENT = ("--appendonly", "yes", "--appendfsync", "always")


@pytest.fixture(scope="module")
def rig(tmp_path_factory, redis_server):
    with console_rig(tmp_path_factory.mktemp("screen"), redis_server.program, "screen", PERSISTENT) as made:
        yield made


@pytest.fixture
def namespace(new_name):
    return new_name("ns")


@pytest.fixture
def tenant(rig, namespace):
    with rig.api.namespace(namespace) as caller:
        yield caller


def next_connection(rig, uuid):
    qemu = rig.driver.screens[uuid].get(timeout=SECONDS_MAX)
    qemu.settimeout(SECONDS_MAX)
    return qemu


def read(connection, size_bytes):
    data = b""
    while len(data) < size_bytes and (part := connection.recv(size_bytes - len(data))):
        data += part
    return data


def shown(websocket, size_bytes):
    data = bytearray()
    while len(data) < size_bytes:
        message = websocket.recv(SECONDS_MAX)
        if isinstance(message, bytes):
            data += message
    return data


def assert_carries(websocket, qemu, keys=b"keys", pixels=b"pixels"):
    websocket.send(keys)
    assert read(qemu, len(keys)) == keys
    qemu.sendall(pixels)
    assert shown(websocket, len(pixels)) == pixels


def test_only_owner_and_admin_see_it_and_nothing_of_it_is_stored(rig, tenant, namespace, new_name):
    uuid = rig.guest(tenant)
    key = rig.admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "wall", "read_only": True}).json()["key"]
    with As.login(rig.api.url, namespace, key) as reader, rig.api.namespace(new_name("ns")) as stranger:
        assert rig.refusal(reader.token, uuid)[0] == 403
        assert rig.refusal(stranger.token, uuid)[0] == 404
    assert rig.refusal("wrong", uuid)[0] == 401
    assert rig.refusal(rig.admin.post("/nodes/real/token").json()["token"], uuid)[0] == 403
    assert rig.driver.screens[uuid].empty()

    with rig.attach_as_browser(tenant.token, uuid) as first, next_connection(rig, uuid) as qemu:
        assert json.loads(first.recv(SECONDS_MAX)) == {"type": "attached"}
        assert_carries(first, qemu, b"secret-keys", b"secret-pixels")
        with rig.attach(rig.admin.token, uuid) as second, next_connection(rig, uuid) as second_qemu:
            assert close_frame(first).code == 4001
            assert qemu.recv(1) == b""
            second_qemu.sendall(b"last picture")
            second_qemu.close()
            assert shown(second, 12) == b"last picture"
            assert close_frame(second).code == 1000

    events = rig.audit(uuid, 4)
    of_tenant = [event["message"] for event in events if event["payload"]["by"] == f"{namespace}/first"]
    assert of_tenant == ["screen opened", "screen closed"]
    assert sorted(event["payload"].get("reason", "") for event in events) == ["", "", "port_closed", "taken_over"]
    of_redis = b"".join(path.read_bytes() for path in rig.redis.folder.rglob("*.aof"))
    assert b":answers:" in of_redis
    with closing(sqlite3.connect(rig.api.folder / "fleet.db", SECONDS_MAX)) as ledger:
        of_ledger = ledger.serialize()  # closing the file itself would drop this process's locks on it
    assert b"screen opened" in of_ledger
    assert not re.search(rb"secret-(keys|pixels)", of_redis + of_ledger + rig.api.log.read_bytes())


@pytest.mark.parametrize(
    ("node", "state", "no_screen", "words", "cause"),
    [
        ("real", "stopped", None, "the instance is stopped; start it", None),
        ("real", "creating", None, "only a running guest has a screen", None),
        ("simulated", "running", None, "has no screen: its node is simulated", "no_display"),
        ("real", "running", NoScreen.NO_DISPLAY, "has no display", "no_display"),
        ("real", "running", NoScreen.NEEDS_RESTART, "needs one stop and start", "needs_restart"),
    ],
)
def test_refusal_says_why(rig, node, state, no_screen, words, cause):
    uuid = rig.guest(rig.admin, node, state)
    if no_screen is not None:
        rig.driver.without_screen[uuid] = no_screen

    problem = rig.problem(rig.admin.token, uuid)

    assert (problem["status"], problem.get("cause")) == (409, cause)
    assert words in problem["detail"]
    assert rig.audit(uuid, 0) == []


def test_refused_viewer_leaves_the_open_screen_alone(rig, tenant):
    uuid = rig.guest(tenant)
    with rig.attach(tenant.token, uuid) as websocket, next_connection(rig, uuid) as qemu:
        rig.driver.without_screen[uuid] = NoScreen.NO_VNC

        assert rig.refusal(rig.admin.token, uuid)[0] == 409

        assert_carries(websocket, qemu)


def test_no_byte_passes_once_revocation_has_answered(rig, tenant, namespace):
    uuid = rig.guest(tenant)
    with rig.attach(tenant.token, uuid) as websocket, next_connection(rig, uuid) as qemu:
        assert_carries(websocket, qemu)

        assert rig.admin.delete(f"/auth/namespaces/{namespace}/keys/first").status_code == 204

        with suppress(BrokenPipeError):  # the periodic check of the key may have ended the session already
            qemu.sendall(b"after")
        with pytest.raises(ConnectionClosed) as closed:
            shown(websocket, 1)
    assert closed.value.rcvd.code == 4002


def test_stalled_viewer_holds_back_only_its_own_screen_and_loses_no_byte(rig, tenant):
    slow = rig.guest(tenant)
    quick = rig.guest(tenant)
    pixels = random.Random(1).randbytes(24 * 1024**2)  # more than all buffers on the way hold
    with (
        rig.attach(tenant.token, slow, max_queue=1, ping_interval=None) as stalled,
        next_connection(rig, slow) as slow_qemu,
        rig.attach(tenant.token, quick) as other,
        next_connection(rig, quick) as quick_qemu,
    ):
        sent_bytes = 0
        slow_qemu.settimeout(0.5)
        with suppress(TimeoutError):
            while sent_bytes < len(pixels):
                sent_bytes += slow_qemu.send(memoryview(pixels)[sent_bytes:])
        assert sent_bytes < len(pixels)

        assert_carries(other, quick_qemu)
        with rig.redis.connect() as client:
            assert sum(int(one["omem"]) for one in client.client_list()) < 2 * SCREEN_OUTPUT_WINDOW_BYTES

        slow_qemu.settimeout(SECONDS_MAX)
        rest = in_thread("qemu", lambda: slow_qemu.sendall(pixels[sent_bytes:]))
        is_complete = shown(stalled, len(pixels)) == pixels  # pytest would compare the bytes one by one
        assert is_complete
        rest.result(SECONDS_MAX)


def test_input_beyond_the_window_arrives_whole(rig, tenant):
    uuid = rig.guest(tenant)
    keys = random.Random(2).randbytes(60_000)
    with rig.attach(tenant.token, uuid, max_queue=None) as websocket, next_connection(rig, uuid) as qemu:
        typing = in_thread("viewer", lambda: [websocket.send(keys) for _ in range(10)])
        assert read(qemu, 10 * len(keys)) == 10 * keys
        typing.result(SECONDS_MAX)


def test_limits_count_the_screens_of_all_api_processes_and_of_the_node(rig, tenant, namespace, monkeypatch):
    first = rig.guest(tenant)
    second = rig.guest(tenant)
    with ExitStack() as stack:
        with ExitStack() as elsewhere:
            for number in range(SCREENS_OF_NAMESPACE_MAX - 1):
                channel = elsewhere.enter_context(closing(ConsoleChannel.of_api(rig.redis.url(), 0, str(number))))
                channel.join(f"screens:{namespace}")
            websocket = stack.enter_context(rig.attach(tenant.token, first))
            qemu = stack.enter_context(next_connection(rig, first))

            assert rig.refusal(tenant.token, second) == (429, "the namespace has 16 screens open, which is the limit")
            rig.attach(rig.admin.token, rig.guest(rig.admin)).close()
            assert_carries(websocket, qemu)

        monkeypatch.setattr(attach, "SESSIONS_OF_NAMESPACE_MAX", 1)
        wait_until(
            lambda: "has 1 screens open on this node" in rig.refusal(tenant.token, second)[1],
            seconds=SECONDS_MAX,
            what="Redis has noticed that the other screens are closed",
        )


def test_namespace_at_its_limit_takes_its_own_screen_over(rig, tenant, monkeypatch):
    monkeypatch.setattr(attach, "SESSIONS_OF_NAMESPACE_MAX", SCREENS_OF_NAMESPACE_MAX)
    uuids = [rig.guest(tenant) for _ in range(SCREENS_OF_NAMESPACE_MAX)]
    with ExitStack() as stack:
        websockets = [stack.enter_context(rig.attach(tenant.token, uuid)) for uuid in uuids]
        stack.enter_context(next_connection(rig, uuids[0]))

        with rig.attach(tenant.token, uuids[0]) as reloaded, next_connection(rig, uuids[0]) as qemu:
            assert close_frame(websockets[0]).code == 4001
            assert_carries(reloaded, qemu)
            refusal = rig.refusal(tenant.token, rig.guest(tenant))

    assert refusal == (429, "the namespace has 16 screens open, which is the limit")


def test_api_waits_until_the_worker_has_given_up_on_a_hung_qemu(rig, tenant, monkeypatch):
    monkeypatch.setattr(rig.driver, "open_screen", Mock(side_effect=HypervisorError(Fault.TIMED_OUT, "no answer")))

    with patch.object(attach.Consoles, "attach", autospec=True, side_effect=attach.Consoles.attach) as answered:
        status, detail = rig.refusal(tenant.token, rig.guest(tenant))

    _, question = answered.call_args.args
    assert question["answer_seconds"] > OPEN_SCREEN_SECONDS + attach.TAKE_OVER_SECONDS
    assert status == 503
    assert "the guest's QEMU" in detail


class Command:
    """`fleet instance screen`, and the first steps of a viewer and of QEMU."""

    def __init__(self, rig, uuid, process):
        self.rig = rig
        self.uuid = uuid
        self.process = process
        self.read_invitation()
        next_connection(rig, uuid).close()  # the command has only tried it

    def read_invitation(self):
        text = "".join(self.process.stdout.readline() for _ in range(3))
        self.port = int(re.search(r"vnc://127\.0\.0\.1:(\d+)", text)[1])
        self.password = text.split()[-1]

    @contextmanager
    def login(self, password, version=b"003.008"):
        """Yield the viewer's connection, and the server's verdict."""
        with socket.create_connection(("127.0.0.1", self.port), SECONDS_MAX) as viewer:
            assert read(viewer, 12) == b"RFB 003.008\n"
            viewer.sendall(b"RFB " + version + b"\n")
            if version == b"003.003":
                assert read(viewer, 4) == b"\0\0\0\2"
            else:
                assert read(viewer, 2) == b"\1\2"
                viewer.sendall(b"\2")
            viewer.sendall(response_to(read(viewer, 16), password))
            yield viewer, struct.unpack(">I", read(viewer, 4))[0]

    @contextmanager
    def session(self, version=b"003.008"):
        with self.login(self.password, version) as (viewer, verdict), next_connection(self.rig, self.uuid) as qemu:
            assert verdict == 0
            viewer.sendall(b"keys")
            for message, answer in ((b"RFB 003.008\n", b"RFB 003.008\n"), (b"\1\1", b"\1"), (bytes(4), b"keys")):
                qemu.sendall(message)
                assert read(qemu, len(answer)) == answer
            qemu.sendall(b"pixels")
            assert read(viewer, 6) == b"pixels"
            yield viewer, qemu

    def end(self):
        return self.process.wait(SECONDS_MAX), self.process.stderr.read()


@pytest.fixture
def command(rig):
    uuid = rig.guest(rig.admin)
    words, environment = rig.command(uuid)
    with subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield Command(rig, uuid, process)
        finally:
            process.kill()


def test_password_works_once_and_each_interruption_brings_another(command):
    for version in (b"003.003", b"003.007"):
        with command.session(version) as (viewer, qemu):
            spent = command.password
            with command.login(spent) as (_, verdict):
                assert verdict == 1
            qemu.close()
            assert viewer.recv(1) == b""
        command.read_invitation()
        with command.login(spent, version) as (refused, verdict):
            assert (verdict, refused.recv(1)) == (1, b"")

    # A silent client delays no other.
    with socket.create_connection(("127.0.0.1", command.port)), command.session() as (viewer, _):
        viewer.close()
        code, errors = command.end()

    assert code == 0
    assert errors.count("the screen was interrupted: the guest has stopped") == 2


def test_command_ends_when_its_screen_is_taken_over(rig, command):
    with command.session(), rig.attach(rig.admin.token, command.uuid):
        code, errors = command.end()

    assert code == 1
    assert "another connection has taken" in errors


def test_command_ends_after_too_many_wrong_passwords(rig, command):
    for _ in range(WRONG_PASSWORDS_MAX - 1):
        with command.login("00000000") as (viewer, verdict):
            assert verdict == 1
            assert b"The password is wrong" in read(viewer, 100)
    with suppress(struct.error, ConnectionError), command.login("00000000"):  # the command may end before it answers
        pass

    code, errors = command.end()
    assert code == 1
    assert "5 wrong passwords" in errors
    assert rig.driver.screens[command.uuid].empty()


def test_command_offers_no_port_for_a_stopped_guest(rig):
    words, environment = rig.command(rig.guest(rig.admin, state="stopped"))

    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)

    assert (done.returncode, done.stdout) == (1, "")
    assert "the instance is stopped" in done.stderr
