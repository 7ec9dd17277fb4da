"""No page of a list reads a number of rows that grows with its table. MariaDB's handler counters tell."""

from collections.abc import Iterator
from contextlib import closing
from itertools import combinations, product
from typing import Any

import pytest
from starlette.testclient import TestClient

from fleet import bootstrap
from fleet.api.app import application
from fleet.config import load_settings
from fleet.ledger.checks import troubles
from fleet.ledger.claims import namespace_use
from fleet.ledger.db.database import Database
from fleet.ledger.records import events, operations, reached
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.instance_queries import instance_search
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.rights import Rights
from fleet.services.access.authentication import Caller
from fleet.services.explaining import timeline
from fleet.services.monitoring import expiring, node_troubles, overview
from tests.servers import MariaDBServer, fresh_database
from tests.support.api.api_client import ADMIN, client_for
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.scale import long_tables
from tests.support.scale.long_tables import INSTANCE, NODE, ROWS, TENANT

pytestmark = pytest.mark.system
READS_MAX = ROWS // 5  # a tenant's running instances alone are more
CALLERS = {"admin": ADMIN, "tenant": Caller(namespace=TENANT, key="test")}
TAGGED = {tag: Caller(namespace=TENANT, rights=Rights.parse("viewer", tag)) for tag in ("role=rare", "role=common")}
OLD_POSITION = f"100.{INSTANCE}"
# These have pages, but compute their answer from the whole fleet.
REPORTS = {"/placements/capacity", "/placements/recovery", "/placements/survival", "/rules/check"}
REPORTS |= {"/networks", "/networks/{name}/interfaces"}  # a guest's network can follow from its node
REPORTS |= {"/snapshot-coverage"}  # its order follows from the snapshots of all guests
EVENTS: dict[str, list[Any]] = {
    "cursor": [100],
    "newest_first": [False],
    "level": ["error"],
    "message": ["rare", "comm*"],
    "since_seconds": [60],
    "until_seconds": [60],
    "since": ["2100-01-01"],
    "until": ["2020-01-01"],
}
# Values for each query parameter. A new list or a new filter fails the test until it has some.
LISTS: dict[str, dict[str, list[Any]]] = {
    "/instances": {
        "cursor": [OLD_POSITION],
        "state": ["running", "stopped", "deleted", "error", "pending", "sleeping", "paused"],
        "node": [NODE],
        "name": ["rare", "common", "absent"],
        "uuid": [INSTANCE],
        "namespace": [TENANT],
        "search": ["ommo"],  # a rare text has its own test
        "tag": ["role", "role=rare", "role=common", "absent"],
    },
    "/operations": {
        "cursor": [OLD_POSITION],
        "state": ["done", "failed", "pending"],
        "node": [NODE],
        "instance": [INSTANCE],
    },
    "/decisions": {"cursor": [OLD_POSITION], "outcome": ["placed", "refused"], "instance": [INSTANCE]},
    "/snapshots": {"cursor": [OLD_POSITION], "instance": [INSTANCE], "namespace": [TENANT]},
    "/snapshot-policies": {"cursor": ["*", "ns-900"]},
    "/tasks": {"cursor": [OLD_POSITION], "state": ["done", "failed"], "kind": ["drain", "evacuate"], "node": [NODE]},
    "/fencings": {"cursor": [OLD_POSITION], "node": [NODE]},
    "/nodes": {"cursor": ["node-900"]},
    "/images": {"cursor": ["image-900"]},
    "/auth/namespaces": {"cursor": ["ns-900"]},
    "/auth/namespaces/{namespace}/keys": {"cursor": ["key-900"]},
    "/auth/namespaces/{namespace}/claims": {"cursor": [OLD_POSITION]},
    "/auth/grants": {"cursor": [f"ns-1/{INSTANCE}", f"ns-0/{INSTANCE}"], "namespace": [TENANT]},
    "/auth/people": {"cursor": [900]},
    "/quotas": {"cursor": ["ns-900"]},
    "/admin/claims": {"cursor": [OLD_POSITION]},
    "/admin/load": {"cursor": ["node-900"], "seconds": [600], "node": [NODE]},
    "/instances/{uuid}/events": {**EVENTS, "stages": [False]},
    "/nodes/{name}/events": {**EVENTS, "scheduling": [False]},  # true: it replays a limited number of decisions
    "/auth/namespaces/{namespace}/events": EVENTS,
    "/auth/namespaces/{namespace}/claims/{uuid}/events": EVENTS,
    "/admin/events": {
        **EVENTS,
        "object_type": ["cluster", "node"],
        "object_id": [NODE],
        "by": ["rare/key", "common/"],
        "acts": [True],
        "sign_ins": [True],
    },
}
READS = """
    SELECT SUM(variable_value) FROM information_schema.session_status WHERE variable_name IN (
        'HANDLER_READ_KEY', 'HANDLER_READ_NEXT', 'HANDLER_READ_PREV', 'HANDLER_ICP_ATTEMPTS', 'HANDLER_READ_RND_NEXT')
"""


class Reader:
    """The API on a database with one connection for reads, whose counters are then those of the requests."""

    def __init__(self, db: Database, clients: dict[str, TestClient]) -> None:
        self.db = db
        self._clients = clients

    def get(self, caller: str, path: str, **query: Any) -> tuple[Any, int]:
        """Return the response, and the number of rows and index entries that it has read."""
        first = self._reads()
        second = self._reads()
        response = self._clients[caller].get(path.format(namespace=TENANT, uuid=INSTANCE, name=NODE), params=query)
        of_counting = second - first
        return response, self._reads() - second - of_counting

    def _reads(self) -> int:
        with self.db.read() as conn:
            return int(conn.exec_driver_sql(READS).scalar())


@pytest.fixture(scope="module")
def filled(mariadb: MariaDBServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    folder = tmp_path_factory.mktemp("lists")
    settings = load_settings(None, {"FLEET_BLOBS_PATH": str(folder), "FLEET_SNAPSHOTS_PATH": f"{folder}/snapshots"})
    with fresh_database(mariadb) as url, closing(Database(url, pool_size=1)) as db:
        with closing(Database(url)) as owner:
            migrate_quickly(owner)
            long_tables.fill(owner)
        context = bootstrap.with_parts(settings, db, lambda _wake: None, {})
        yield Reader(
            db, {name: client_for(context, lambda who=caller: who) for name, caller in (CALLERS | TAGGED).items()}
        )


@pytest.fixture
def reader(filled: Reader, monkeypatch: pytest.MonkeyPatch) -> Reader:
    """The reconciler has stored its sums."""
    monkeypatch.setattr(events, "SCANNED_MAX", 100)
    monkeypatch.setattr(instance_search, "FEW", 100)
    monkeypatch.setattr(reached, "FEW", dict.fromkeys(reached.FEW, 100))
    monkeypatch.setattr(reached, "SOME", 200)
    monkeypatch.setattr(timeline, "ROWS_MAX", 100)
    monkeypatch.setattr(overview, "AGE_SECONDS_MAX", 3600)
    lease = leases.acquire(filled.db, "reconciler", "test", 600)
    overview.store_sums(filled.db, lease)
    node_troubles.store(filled.db, lease)
    expiring.store(filled.db, lease)
    namespace_use.store_large(filled.db, lease)
    leases.drop(filled.db, lease)
    return filled


def queries(values: dict[str, list[Any]]) -> Iterator[dict[str, Any]]:
    """Yield no filter, each filter, and each pair of filters."""
    for count in range(3):
        for names in combinations(values, count):
            for chosen in product(*(values[name] for name in names)):
                yield dict(zip(names, chosen, strict=True))


def test_every_list_and_filter_has_values() -> None:
    paths = application("test").openapi()["paths"]
    parameters = {
        path: {one["name"] for one in methods["get"].get("parameters", ()) if one["in"] == "query"}
        for path, methods in paths.items()
        if "get" in methods and path not in REPORTS
    }

    paged = {path: names - {"limit"} for path, names in parameters.items() if "cursor" in names}
    assert paged == {path: set(values) for path, values in LISTS.items()}


@pytest.mark.parametrize("path", LISTS)
def test_page_reads_few_rows(reader: Reader, path: str) -> None:
    too_many = []
    for caller in CALLERS:
        unfiltered, _ = reader.get(caller, path, limit=5)
        if caller == "tenant" and unfiltered.status_code == 403:
            continue
        assert unfiltered.json()["items"], unfiltered.text
        for query in queries(LISTS[path]):
            response, reads = reader.get(caller, path, limit=5, **query)
            assert response.status_code == 200, (caller, query, response.text)
            if reads > READS_MAX:
                too_many.append(f"{caller} {query}: {reads}")

    assert not too_many, "\n".join(too_many)


@pytest.mark.parametrize("path", ["/instances", "/operations", "/snapshots"])
@pytest.mark.parametrize("tag", TAGGED)
def test_page_for_a_key_with_a_tag_reads_few_rows(reader: Reader, tag: str, path: str) -> None:
    response, reads = reader.get(tag, path, limit=5)

    assert response.json()["items"], response.text
    assert reads < READS_MAX


@pytest.mark.parametrize("page", [operations.OF_TAG, disk_snapshots.OF_TAG], ids=["operations", "snapshots"])
def test_page_of_a_tag_is_found_in_an_index_alone(filled: Reader, page: reached.PageOfTag) -> None:
    values: dict[str, Any] = dict.fromkeys(("state", "instance", "node", "reach_value"))
    values |= {"namespace": TENANT, "rare_tag": "role", "reach_tag": "role", "at": 100, "uuid": INSTANCE, "limit": 5}
    for statement in (page.of_few, page.of_some, page.of_many):
        text, bound = statement.prepare("mysql", values)
        with filled.db.read() as conn:
            plan = conn.exec_driver_sql(text.replace("SELECT", "EXPLAIN SELECT", 1), bound).mappings().all()

        [search] = [step for step in plan if str(step["key"]).startswith(("ix_operations", "ix_disk_snapshots"))]
        assert "Using index" in search["Extra"].split("; "), plan


@pytest.mark.parametrize(("caller", "names"), [("admin", ROWS), ("tenant", ROWS // 2)])
def test_search_for_a_rare_text_reads_each_name_once(reader: Reader, caller: str, names: int) -> None:
    response, reads = reader.get(caller, "/instances", search="RAR")

    assert {instance["name"] for instance in response.json()["items"]} == {"rare"}
    assert reads < names + instance_search.FEW


@pytest.mark.parametrize("caller", CALLERS)
def test_search_for_an_address_reads_each_instance_once(reader: Reader, caller: str) -> None:
    response, reads = reader.get(caller, "/instances", search="203.0.113.77")

    assert response.json()["items"] == []
    assert reads < 3 * ROWS  # its entry in the index of states, its row, and a look at its reserved addresses


def test_overview_reads_few_rows(reader: Reader) -> None:
    response, reads = reader.get("admin", "/admin/overview")

    assert (response.json()["nodes"], len(response.json()["first_nodes"])) == (ROWS, overview.NODES_SHOWN)
    assert reads < READS_MAX


@pytest.mark.parametrize("caller", CALLERS)
def test_attention_reads_few_rows(reader: Reader, caller: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(troubles, "EXAMINED_MAX", 20)

    response, reads = reader.get(caller, "/attention")

    assert f"snapshot_overdue:{INSTANCE}" in [condition["id"] for condition in response.json()["conditions"]]
    assert reads < READS_MAX
