"""The real clients of 0.5.0 against today's API, and today's clients against the real API of 0.5.0."""

import json
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from fleet.client import ApiTooOld, Client
from fleet.release import RELEASE
from tests.servers import wait_until
from tests.support.api.served import START_SECONDS, As, Ended, Served, clean_environment
from tests.support.programs.releases import TODAY, Release, installed

pytestmark = pytest.mark.system

COMMIT = "35f31f73"
PROGRAM = """
import fleet
from fleet.client import Client, NotFound

with Client.from_env() as client:
    made = client.instances.create("db", cpus=1, memory_mb=64, disk_gb=1, unique_name=True)
    print(fleet.__version__, client.instances.get("db").restart, *[node.name for node in client.nodes.list()])
    print(client.status().conditions is not None)
    try:
        client.instances.get("missing")
    except NotFound as error:
        print(error.code)
"""


@pytest.fixture(scope="module")
def old() -> Release:
    return Release("0.5.0", installed(COMMIT) or pytest.skip(f"the old wheel needs the history with {COMMIT}"))


@pytest.fixture
def api(tmp_path: Path, redis_url: str) -> Served:
    return Served(tmp_path, f"sqlite:///{tmp_path / 'ledger.db'}", redis_url, workers=1)


def run(api: Served, command: tuple[str, ...]) -> Ended:
    access = {"FLEET_URL": api.url, "FLEET_KEY_FILE": str(api.key_file), "XDG_CACHE_HOME": str(api.folder / "cache")}
    ended = subprocess.run(command, env=clean_environment() | access, capture_output=True, text=True, check=False)
    return Ended(ended.returncode, ended.stdout, ended.stderr)


@contextmanager
def serving(old: Release, api: Served) -> Iterator[None]:
    """Run the old API with the port and the secret of `api`, on a ledger of its own format."""
    environment = clean_environment() | {"FLEET_DATABASE_URL": f"sqlite:///{api.folder / 'old.db'}"}
    subprocess.run(old.cli("ctl", "migrate-db"), env=environment, check=True)
    with subprocess.Popen((*old.daemon("api"), "--config", api.config), env=environment) as process:
        api.process = process  # type: ignore[assignment]
        try:
            wait_until(api.answers, seconds=START_SECONDS, what="the old API")
            yield
        finally:
            api.stop()


def test_clients_of_the_last_release_work(old: Release, api: Served) -> None:
    with api, api.admin() as admin:
        api.node("n1")
        assert admin.put("/admin/config/DEFAULT_RESTART", {"value": "on-failure"}).status_code == 200

        created = run(api, old.cli("instance", "create", "web", "--cpus", "1", "--memory", "64", "--disk", "1"))
        shown = run(api, old.cli("instance", "show", "web"))
        nodes = run(api, old.cli("node", "list"))
        status = run(api, old.cli("status"))
        program = run(api, old.python("-c", PROGRAM))

    assert (created.code, shown.code, nodes.code) == (0, 0, 0), created.err + shown.err + nodes.err
    assert all("n1" in ended.out for ended in (created, shown, nodes))
    assert (bool(status.out), status.err) == (True, "")
    assert program.out.split() == ["0.5.0", "on-failure", "n1", "True", "not_found"], program.err


def test_clients_change_nothing_on_an_api_that_was_rolled_back(old: Release, api: Served) -> None:
    with serving(old, api):
        assert run(api, old.cli("namespace", "list")).code == 0  # this caches a token of the old API
        assert "0.5.0" in run(api, TODAY.cli("namespace", "create", "early")).err
        with api.admin() as admin:
            old_token = admin.token
    # The upgrade keeps the keys, so only the release tells the tokens of the two APIs apart.
    with closing(sqlite3.connect(api.folder / "old.db")) as ledger:
        ledger.execute("VACUUM INTO ?", [str(api.folder / "ledger.db")])
    with Client(api.url, key=api.admin_key) as client:
        with api, As.with_token(api.client(), old_token) as script:
            assert script.get("/nodes").status_code == 200
            assert run(api, TODAY.cli("namespace", "list")).code == 0  # and this one of the new API
            client.token()

        with serving(old, api), api.admin() as admin:
            refused = run(api, TODAY.cli("--json", "namespace", "create", "late"))
            with pytest.raises(ApiTooOld) as raised:
                client.namespaces.create("later")
            names = [namespace["name"] for namespace in admin.get("/auth/namespaces").json()["items"]]

    assert names == ["system"]
    assert (refused.code, json.loads(refused.out)) == (1, {"code": "api_too_old", "detail": raised.value.message})
    assert raised.value.message == f"the API at {api.url} is fleet 0.5.0, but this client needs {RELEASE} or newer"
    assert "upgrade the cluster" in str(raised.value)
