"""Screenshots and keys from the client to the worker's sessions, on a real API and Redis. The guests are stand-ins."""

import json
import random
import socket
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass

import pytest

from fleet.client import ApiError, Client
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.model.console.display import NoScreen
from fleet.model.console.keyboard import key_presses
from fleet.model.console.screen_limits import PNG_END, PNG_SIGNATURE
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.queue.connection import connect
from fleet.services.access.authentication import CACHE_SECONDS
from tests.servers import RedisServer, wait_until
from tests.support.api.served import As, Served, assert_problem
from tests.support.guests.serial_ports import serving_consoles
from tests.support.ledger import fleet_setup

pytestmark = pytest.mark.system

SECONDS_MAX = 60
WORKER = {"version": "libvirt 9.0", "networks": ["lan"]}
PICTURE = PNG_SIGNATURE + random.Random(1).randbytes(1_500_000) + PNG_END  # three windows
ENTER = {"keys": ["enter"]}


class Guest:
    def __init__(self):
        self.picture = PICTURE
        self.presses = []
        self.takes_presses = None  # then its libvirt hangs; None: any number
        self.may_go_on = threading.Event()  # a press ends only while this is set
        self.may_go_on.set()

    def press(self, keys, interval_ms):
        if len(self.presses) == self.takes_presses:
            raise HypervisorError(Fault.TIMED_OUT, "no answer at qemu:///secret")
        self.presses.append(keys)
        assert self.may_go_on.wait(SECONDS_MAX)


class Driver:
    def __init__(self):
        self.guests = defaultdict(Guest)

    def screenshot(self, uuid, head):
        return self.guests[uuid].picture

    def open_keyboard(self, uuid):
        guest = self.guests[uuid]
        return NoScreen.NO_DISPLAY if guest.picture is NoScreen.NO_DISPLAY else guest


@dataclass
class Rig:
    """One API process, so that its limits are exact."""

    api: Served
    redis: RedisServer
    db: Database
    admin: As
    driver: Driver

    def guest(self, caller, node="real", state="running"):
        made = caller.post("/instances", {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": node}})
        assert made.status_code == 201, made.text
        uuid = made.json()["uuid"]
        fleet_setup.execute(self.db, f"UPDATE instances SET state = '{state}' WHERE uuid = '{uuid}'")
        return f"/instances/{uuid}", self.driver.guests[uuid]

    def has_sessions(self):
        with connect(self.redis.url()) as client:
            return bool(client.pubsub_channels("*:console-*"))


@pytest.fixture(scope="module")
def rig(tmp_path_factory, redis_server):
    folder = tmp_path_factory.mktemp("screenshots")
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer(redis_server.program))  # tests list its channels
        api = stack.enter_context(Served(folder, f"sqlite:///{folder}/fleet.db", redis.url(), workers=1))
        db = stack.enter_context(closing(Database(api.database_url)))
        admin = stack.enter_context(api.admin())
        for name, worker in {"real": WORKER, "simulated": None}.items():
            api.node(name, worker=worker, cpu_threads=512, cpu_schedulable=500)
        driver = Driver()
        stack.enter_context(serving_consoles(redis.url(), node_registry.get(db, "real").node_id, driver))
        yield Rig(api, redis, db, admin, driver)
        assert '"level": "error"' not in api.log.read_text()


@pytest.fixture
def namespace(new_name):
    return new_name("ns")


@pytest.fixture
def tenant(rig, namespace):
    with rig.api.namespace(namespace) as caller:
        yield caller


def await_first_press(guest):
    wait_until(lambda: guest.presses, seconds=SECONDS_MAX, what="the first press")


def test_owner_gets_the_picture_and_types_and_both_are_audited_without_content(rig, tenant, namespace):
    path, guest = rig.guest(tenant)

    answer = tenant.get(f"{path}/screenshot")
    assert (answer.headers["content-type"], answer.headers["cache-control"]) == ("image/png", "no-store")
    assert answer.content == PICTURE
    assert tenant.post(f"{path}/keys", {"text": "hunter2", **ENTER}).status_code == 204
    assert guest.presses == key_presses("hunter2\n", [])

    events = tenant.get(f"{path}/events").json()["items"]
    audit = {event["message"]: event["payload"] for event in events if "session" in event["payload"]}
    assert set(audit) == {"screenshot taken", "keys sent"}
    for payload in audit.values():
        assert payload["by"] == f"{namespace}/first"
        assert set(payload) <= {"session", "node", "by"}
    assert "hunter2" not in json.dumps(events) + rig.api.log.read_text()


def test_strangers_nodes_and_read_only_keys_get_nothing(rig, tenant, namespace, new_name):
    path, guest = rig.guest(tenant)
    key = rig.admin.post(f"/auth/namespaces/{namespace}/keys", {"name": "wall", "read_only": True}).json()["key"]
    node_token = rig.admin.post("/nodes/real/token").json()["token"]

    with (
        rig.api.namespace(new_name("ns")) as stranger,
        As.login(rig.api.url, namespace, key) as reader,
        As.with_token(rig.api.client(), node_token) as node,
    ):
        for caller, status in ((stranger, 404), (reader, 403), (node, 403)):
            assert caller.get(f"{path}/screenshot").status_code == status
            assert caller.post(f"{path}/keys", ENTER).status_code == status
    assert guest.presses == []


@pytest.mark.parametrize(
    ("node", "state", "words"),
    [
        ("real", "stopped", "the instance is stopped; start it"),
        ("real", "running", "the guest has no display"),
        ("simulated", "running", "runs no real guests"),
    ],
)
def test_refusal_says_why(rig, node, state, words):
    path, guest = rig.guest(rig.admin, node, state)
    guest.picture = NoScreen.NO_DISPLAY

    for answer in (rig.admin.get(f"{path}/screenshot"), rig.admin.post(f"{path}/keys", ENTER)):
        assert words in assert_problem(answer, 409, "conflict")["detail"]


@pytest.mark.parametrize(
    "body", [{"text": "hunter2ü"}, {"text": "hunter2", "keys": ["entr"]}, {"text": "hunter2" * 400}, {}]
)
def test_invalid_request_types_nothing_and_quotes_no_text(rig, tenant, body):
    path, guest = rig.guest(tenant)

    answer = tenant.post(f"{path}/keys", body)

    assert_problem(answer, 400, "invalid_request")
    assert "hunter2" not in answer.text
    assert guest.presses == []


@pytest.mark.parametrize("picture", [PICTURE[:-1], b"<script>" + PNG_END], ids=["cut", "no PNG"])
def test_only_a_whole_png_is_passed_on(rig, tenant, picture):
    path, guest = rig.guest(tenant)
    guest.picture = picture

    assert_problem(tenant.get(f"{path}/screenshot"), 503, "worker_unavailable")


def test_second_text_is_refused_while_the_first_is_typed(rig, tenant):
    path, guest = rig.guest(tenant)
    guest.may_go_on.clear()
    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(tenant.post, f"{path}/keys", {"text": "first"})
        await_first_press(guest)

        second = rig.admin.post(f"{path}/keys", {"text": "second"})
        guest.may_go_on.set()

        assert "another request is typing" in assert_problem(second, 409, "conflict")["detail"]
        assert first.result().status_code == 204
    assert guest.presses == key_presses("first", [])


def test_client_learns_how_far_a_broken_text_came_and_does_not_repeat_it(rig):
    path, guest = rig.guest(rig.admin)
    guest.takes_presses = 3

    with Client(rig.api.url, key=rig.api.admin_key) as client, pytest.raises(ApiError) as refused:
        client.instances.send_keys(path.rpartition("/")[2], text="hunter2")

    assert (refused.value.status, refused.value.problem["pressed"]) == (409, 3)
    assert refused.value.problem["detail"].endswith("after 3 key presses: the node's libvirt does not answer")
    assert "hunter2" not in repr(vars(refused.value))


def test_no_key_is_pressed_once_revocation_has_answered(rig, tenant, namespace):
    path, guest = rig.guest(tenant)
    guest.may_go_on.clear()
    with ThreadPoolExecutor(1) as pool:
        typing = pool.submit(tenant.post, f"{path}/keys", {"text": "abc"})
        await_first_press(guest)

        assert rig.admin.delete(f"/auth/namespaces/{namespace}/keys/first").status_code == 204
        guest.may_go_on.set()

        assert "was revoked" in assert_problem(typing.result(), 409, "conflict")["detail"]
    assert len(guest.presses) == 1


def test_typing_ends_when_the_guest_loses_the_tag_of_the_key(rig, tenant, namespace):
    path, guest = rig.guest(tenant)
    tenant.call("PATCH", path, {"tags": {"web": ""}}).raise_for_status()
    body = {"name": "contractor", "role": "operator", "tag": "web"}
    key = tenant.post(f"/auth/namespaces/{namespace}/keys", body).json()["key"]
    guest.may_go_on.clear()
    with As.login(rig.api.url, namespace, key) as contractor, ThreadPoolExecutor(1) as pool:
        typing = pool.submit(contractor.post, f"{path}/keys", {"text": "abc"})
        await_first_press(guest)

        tenant.call("PATCH", path, {"tags": {"web": None}}).raise_for_status()
        time.sleep(CACHE_SECONDS)  # for which the check before the first press holds
        guest.may_go_on.set()

        assert "lost its tag" in assert_problem(typing.result(), 409, "conflict")["detail"]
    assert len(guest.presses) == 1


def test_typing_ends_when_its_client_leaves(rig, tenant):
    path, guest = rig.guest(tenant)
    guest.may_go_on.clear()
    body = json.dumps({"text": "a" * 1000})
    head = f"Host: x\r\nAuthorization: Bearer {tenant.token}\r\nContent-Type: application/json"
    with socket.create_connection(("127.0.0.1", rig.api.port)) as client:
        client.sendall(f"POST {path}/keys HTTP/1.1\r\n{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        await_first_press(guest)

    guest.may_go_on.set()

    wait_until(lambda: not rig.has_sessions(), seconds=SECONDS_MAX, what="the end of the session")
    assert len(guest.presses) < 1000
