"""Real `sf-api` processes on a real database, and their clients."""

from __future__ import annotations

import json
import os
import secrets
import signal
import ssl
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Self

import httpx
import pytest

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from tests.servers import RedisServer, free_port, fresh_database, wait_until
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.example_settings import state_example_settings
from tests.support.programs.forked_daemons import ForkedDaemon

SECRET = "a-secret-that-only-tests-know-0123456789"
METRICS_TOKEN = "a-token-for-scrapes-that-is-long-enough"
AS_SCRAPER = {"Authorization": f"Bearer {METRICS_TOKEN}"}
START_SECONDS = 180
ANSWER_SECONDS_MAX = 60
"""The client timeout. It is generous because only a hang is a failure."""

NO_AUTHORITIES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""For plain HTTP. Without a context, each client of httpx parses the certificates of all public authorities."""

METRICS: Mapping[str, Any] = {
    "is_hypervisor": True,
    "cpu_threads": 16,
    "cpu_schedulable": 14,
    "cpu_max_per_instance": 16,
    "cpu_load_1": 0.5,
    "cpu_total_instance_vcpus": 0,
    "memory_max": 65536,
    "memory_available": 60000,
    "memory_reserved_mb": 4096,
    "memory_total_instance_actual": 0,
    "disk_total_gb": 1000,
    "disk_free_gb": 1000,
    "disk_reservation_gb": 20,
    "disk_busy_ms_per_second": 0.0,
    "queue_waiting": 0,
}


class Served:
    """`sf-api` with two workers (or as many as asked), stopped at the end of the block."""

    def __init__(self, folder: Path, database_url: str, redis_url: str, *, workers: int = 2) -> None:
        self.folder = folder
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.database_url = database_url
        self.redis_url = redis_url
        self.key_file = folder / "admin.key"
        self.config = folder / "config"
        self.log = folder / "api.log"
        self.process: ForkedDaemon | None = None
        self._set_up_token: str | None = None
        self.config.write_text(
            f"DATABASE_URL={database_url}\nREDIS_URL={redis_url}\nADMIN_KEY_FILE={self.key_file}\n"
            f"API_PORT={self.port}\nAPI_WORKERS={workers}\nAUTH_SECRET={SECRET}\nNODE_NAME=control\n"
            f"BLOBS_PATH={folder}/blobs\nXTERM_PATH={folder}/xterm\nNOVNC_PATH={folder}/novnc\n"
            f"SNAPSHOTS_PATH={folder}/snapshots\nSNAPSHOTS_RESERVATION_GB=0\nMETRICS_TOKEN={METRICS_TOKEN}\n"
        )

    def __enter__(self) -> Self:
        database = Database(self.database_url)
        migrate_quickly(database)
        state_example_settings(database)
        # On a busy machine, a module's nodes must stay fresh until its last test.
        cluster_config.store(database, "NODE_METRICS_MAX_AGE_SECONDS", "900", by=FLEET)
        database.close()
        self.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self.stop()

    def start(self) -> None:
        self.process = self.spawn()
        wait_until(self.answers, seconds=START_SECONDS, what=f"sf-api on {self.url}")

    def spawn(self) -> ForkedDaemon:
        return ForkedDaemon("api", "--config", self.config, environment=clean_environment(), log=self.log)

    def stop(self) -> int:
        process = self.process
        if process is None:
            return 0
        self.process = None
        process.send_signal(signal.SIGTERM)
        try:
            return process.wait(timeout=60)
        finally:
            process.kill()

    def command(self, *options: str) -> list[str]:
        return [sys.executable, "-m", "daemons.api", "--config", str(self.config), *options]

    def answers(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.log.read_text()
        try:
            with self.client() as client:
                return client.get("/readyz").status_code == 200
        except httpx.HTTPError:
            return False

    @property
    def admin_key(self) -> str:
        return self.key_file.read_text().strip()

    def now(self) -> datetime:
        """Return the database time, which all response timestamps use."""
        with closing(Database(self.database_url)) as database:
            return datetime.fromtimestamp(cluster.now_us(database) / 1_000_000, UTC)

    def client(self) -> httpx.Client:
        """Return a new client without a token."""
        return httpx.Client(base_url=self.url, timeout=ANSWER_SECONDS_MAX, verify=NO_AUTHORITIES)

    def admin(self) -> As:
        return As.login(self.url, "system", self.admin_key)

    def _set_up(self, method: str, path: str, body: Any) -> httpx.Response:
        """Call as the admin. The token is kept while it is valid, because a login costs more than most calls."""
        if self._set_up_token is not None:
            with As.with_token(self.client(), self._set_up_token) as admin:
                answer = admin.call(method, path, body)
            if answer.status_code != 401:
                return answer
        with self.admin() as admin:
            self._set_up_token = admin.token
            return admin.call(method, path, body)

    def namespace(self, name: str) -> As:
        """A new namespace, and a caller with a key of it."""
        assert self._set_up("POST", "/auth/namespaces", {"name": name}).status_code == 201
        made = self._set_up("POST", f"/auth/namespaces/{name}/keys", {"name": "first"})
        assert made.status_code == 201, made.text
        return As.login(self.url, name, made.json()["key"])

    def node(
        self, name: str, *, labels: Mapping[str, str] | None = None, worker: Mapping | None = None, **metrics: Any
    ) -> None:
        """Register a node with a fresh sample, and with the report of its `worker`.

        A file's tests share nodes: an unconstrained instance may be placed on any of them, beside other tests' charges
        and expected load. A test that needs isolation gives its nodes a unique label and requests it.
        """
        declared = {"name": name, "backend": "simulated", **({"labels": labels} if labels else {})}
        assert self._set_up("POST", "/nodes", declared).status_code in {200, 201}
        if worker is not None:  # before the sample: else the API may cache the node as usable without it
            with closing(Database(self.database_url)) as db:
                assert node_registry.report_worker(db, name, worker)
        answer = self._set_up("PUT", f"/nodes/{name}/metrics", {"metrics": {**METRICS, **metrics}})
        assert answer.status_code == 200, answer.text

    def node_access(self, name: str) -> dict[str, object]:
        """Give a registered node a token, and return the settings with which its daemons reach this API."""
        token_file = self.folder / f"{name}.token"
        token_file.touch(0o600)
        token_file.write_text(self._set_up("POST", f"/nodes/{name}/token", None).json()["token"])
        return {"API_URL": self.url, "NODE_TOKEN_FILE": token_file}


@dataclass
class As:
    """A caller with a token."""

    client: httpx.Client
    token: str
    headers: dict[str, str] = field(default_factory=dict)

    @classmethod
    def login(cls, url: str, namespace: str, key: str) -> As:
        client = httpx.Client(base_url=url, timeout=ANSWER_SECONDS_MAX, verify=NO_AUTHORITIES)
        answer = client.post("/auth", json={"namespace": namespace, "key": key})
        assert answer.status_code == 200, answer.text
        return cls.with_token(client, answer.json()["token"])

    @classmethod
    def with_token(cls, client: httpx.Client, token: str) -> As:
        return cls(client, token, {"Authorization": f"Bearer {token}"})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.client.close()

    def call(self, method: str, path: str, body: Any = None, **headers: str) -> httpx.Response:
        sent = {**self.headers, **{name.replace("_", "-"): value for name, value in headers.items()}}
        return self.client.request(method, path, json=body, headers=sent)

    def raw(self, method: str, path: str, content: Any, **headers: str) -> httpx.Response:
        sent = {"Content-Type": "application/json", **self.headers}
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        return self.client.request(method, path, content=content, headers=sent)

    def get(self, path: str) -> httpx.Response:
        return self.call("GET", path)

    def post(self, path: str, body: Any = None, **headers: str) -> httpx.Response:
        return self.call("POST", path, body, **headers)

    def put(self, path: str, body: Any = None) -> httpx.Response:
        return self.call("PUT", path, body)

    def delete(self, path: str) -> httpx.Response:
        return self.call("DELETE", path)


@dataclass
class Ended:
    """The result of a command."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


@contextmanager
def served_on(request: pytest.FixtureRequest, folder: Path, *, workers: int = 2) -> Iterator[Served]:
    """`sf-api` on a MariaDB, or on `sqlite` where that is the fixture's parameter."""
    with ExitStack() as stack:
        if getattr(request, "param", "") == "sqlite":
            url = f"sqlite:///{folder / 'ledger.db'}"
        else:
            url = stack.enter_context(fresh_database(request.getfixturevalue("mariadb")))
        redis = stack.enter_context(RedisServer())  # its keys contain node ids, which repeat in each ledger
        yield stack.enter_context(Served(folder, url, redis.url(), workers=workers))


def somewhere() -> str:
    """Return a unique loopback address, because failures are counted per address across tests."""
    return f"127.{1 + secrets.randbelow(250)}.{secrets.randbelow(250)}.{2 + secrets.randbelow(250)}"


def calling_from(served: Served, address: str) -> httpx.Client:
    transport = httpx.HTTPTransport(local_address=address, verify=NO_AUTHORITIES)
    return httpx.Client(base_url=served.url, timeout=ANSWER_SECONDS_MAX, transport=transport)


def clean_environment() -> dict[str, str]:
    """The environment without this machine's own FLEET_ variables, and without a terminal's size: it wraps lines."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("FLEET_") and name not in {"COLUMNS", "LINES"}
    }


def assert_problem(answer: httpx.Response, status: int, code: str, field_name: str | None = None) -> dict[str, Any]:
    """The problem document of a refusal that names a field (`a` also names `a.b` and `a.0`)."""
    assert answer.status_code == status, answer.text
    assert answer.headers["content-type"] == "application/problem+json"
    document: dict[str, Any] = answer.json()
    assert (document["status"], document["code"]) == (status, code)
    assert document["type"] == f"urn:fleet:problem:{code}"
    assert document["title"]
    assert document["detail"]
    if field_name is not None:
        fields = [item["field"] for item in document["errors"]]
        assert any(name == field_name or name.startswith(f"{field_name}.") for name in fields), document
        assert field_name in document["detail"]
    return document


Names = Callable[[str], str]
"""The type of the `new_name` fixture, which returns unique names."""

Fleet = Callable[..., Ended]
"""The type of the `fleet` fixture, which runs a command as the admin."""
