"""A real API and Redis, and a worker whose guests have stand-ins for their serial ports and screens."""

import json
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.trial.control_plane import command_path
from tests.servers import RedisServer, wait_until
from tests.support.api.served import As, Served, clean_environment
from tests.support.guests.serial_ports import EchoDriver, serving_consoles
from tests.support.ledger import fleet_setup

SECONDS_MAX = 60
WORKER = {"version": "libvirt 9.0", "networks": ["lan"]}


@dataclass
class ConsoleRig:
    """One API process, so that its limits are exact and all sessions share it."""

    api: Served
    redis: RedisServer
    db: Database
    admin: As
    driver: EchoDriver
    subject: str  # the last part of the path: console or screen

    def guest(self, caller, node="real", state="running"):
        made = caller.post("/instances", {"cpus": 1, "memory_mb": 64, "disk_gb": 1, "placement": {"node": node}})
        assert made.status_code == 201, made.text
        uuid = made.json()["uuid"]
        fleet_setup.execute(self.db, f"UPDATE instances SET state = '{state}' WHERE uuid = '{uuid}'")
        return uuid

    def attach(self, token, uuid, **options):
        url = f"ws://127.0.0.1:{self.api.port}/instances/{uuid}/{self.subject}"
        headers = {"Authorization": f"Bearer {token}"}
        return connect(url, additional_headers=headers, proxy=None, open_timeout=SECONDS_MAX, legacy=True, **options)

    def attach_as_browser(self, token, uuid):
        url = f"ws://127.0.0.1:{self.api.port}/instances/{uuid}/{self.subject}"
        offered = ["fleet.console", f"fleet.token.{token}"]
        return connect(url, subprotocols=offered, proxy=None, open_timeout=SECONDS_MAX, legacy=True)

    def problem(self, token, uuid):
        with pytest.raises(InvalidStatus) as refused:
            self.attach(token, uuid)
        problem = json.loads(refused.value.response.body)
        assert problem["status"] == refused.value.response.status_code
        return problem

    def refusal(self, token, uuid):
        problem = self.problem(token, uuid)
        return problem["status"], problem["detail"]

    def audit(self, uuid, count=2):
        def events():
            items = self.admin.get(f"/instances/{uuid}/events").json()["items"]
            return sorted(
                (item for item in items if item["message"].startswith(self.subject)), key=lambda item: item["id"]
            )

        wait_until(lambda: len(events()) >= count, seconds=SECONDS_MAX, what="the audit events")
        return events()

    def command(self, uuid):
        access = {"FLEET_URL": self.api.url, "FLEET_KEY_FILE": str(self.api.key_file)}
        environment = {**clean_environment(), **access, "XDG_CACHE_HOME": str(self.api.folder)}
        options = ["--attach"] if self.subject == "console" else []
        return [command_path("fleet"), "instance", self.subject, uuid, *options], environment


@contextmanager
def console_rig(folder, redis_program, subject, redis_options=()):
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer(redis_program, options=redis_options))  # tests change its accounts
        api = stack.enter_context(Served(folder, f"sqlite:///{folder}/fleet.db", redis.url(), workers=1))
        db = stack.enter_context(closing(Database(api.database_url)))
        admin = stack.enter_context(api.admin())
        workers = {"real": WORKER, "silent": WORKER, "simulated": None}
        for name, worker in workers.items():
            api.node(name, worker=worker, cpu_threads=512, cpu_schedulable=500)
        driver = stack.enter_context(serving_consoles(redis.url(), node_registry.get(db, "real").node_id))
        yield ConsoleRig(api=api, redis=redis, db=db, admin=admin, driver=driver, subject=subject)
        assert '"level": "error"' not in api.log.read_text()


def close_frame(websocket):
    try:
        while True:
            websocket.recv(SECONDS_MAX)
    except ConnectionClosed as closed:
        return closed.rcvd
