"""A page of a list for a key with a tag, beside an owner's. All 20,000 guests are in the key's namespace.

Each guest has `OPERATIONS` operations and `SNAPSHOTS` snapshots, one of each in a round through all guests. The guests
of a tag are spread evenly. Both keys ask in turns, and both get a full page.
"""

import http.client
import json
import statistics
import time
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from fleet.ledger.db.database import Database
from tests.benchmarks.figures import Figure
from tests.servers import MariaDBServer, RedisServer, fresh_database
from tests.support.api.served import ANSWER_SECONDS_MAX, As, Served
from tests.support.scale import long_tables

GUESTS = 20_000
OPERATIONS = 5
SNAPSHOTS = 7  # as under the default policy
PAGE = 100
TURNS_PER_ROUND = 20
WARM_TURNS = 5
NAMESPACE = "shop"
LISTS = ("instances", "operations", "snapshots")
# By tag: the guests that have it. Between 500 and 2,000, the searches of `reached.py` are at their worst.
SHARES = {
    "100": "seq % 200 = 0",
    "500": "seq % 40 = 0",
    "1,000": "seq % 20 = 0",
    "2,000": "seq % 10 = 0",
    "10,000": "seq % 2 = 0",
    "19,800": "seq % 100 > 0",
}


def _uuid(number: str, kind: str) -> str:
    """Like those that fleet makes, these have no order."""
    digest = f"MD5(CONCAT('{kind}', {number}))"
    return f"INSERT(INSERT(INSERT(INSERT({digest}, 21, 0, '-'), 17, 0, '-'), 13, 0, '-'), 9, 0, '-')"


def _fill(db: Database) -> None:
    of_guest = {"namespace": f"'{NAMESPACE}'", "instance_uuid": _uuid(f"1 + (seq - 1) % {GUESTS}", "instance")}
    tags = ", ".join(f"'of-{share}', IF({has_it}, 'yes', 'no')" for share, has_it in SHARES.items())
    guest = {
        "uuid": _uuid("seq", "instance"),
        "namespace": f"'{NAMESPACE}'",
        "name": "CONCAT('guest-', seq)",
        "state": "IF(seq % 7 = 0, 'stopped', 'running')",
        "node_id": "1",
        "request": f"JSON_OBJECT('cpus', 2, 'memory_mb', 4096, 'disk_gb', 20, 'tags', JSON_OBJECT({tags}))",
    }
    long_tables.insert(db, "instances", guest, GUESTS)
    for share, has_it in SHARES.items():
        tag = {"instance_uuid": guest["uuid"], "tag": f"'of-{share}'", "value": f"IF({has_it}, 'yes', 'no')"}
        long_tables.insert(db, "instance_tags", tag, GUESTS)
    operation = {"uuid": _uuid("seq", "operation"), "kind": "'start'", "state": "'done'", "node_id": "1"}
    long_tables.insert(db, "operations", operation | of_guest, GUESTS * OPERATIONS)
    snapshot = {"uuid": _uuid("seq", "snapshot"), "name": "CONCAT('s-', seq)", "state": "'ready'", "firmware": "'bios'"}
    long_tables.insert(db, "disk_snapshots", snapshot | of_guest, GUESTS * SNAPSHOTS)


def _page_ms(connection: http.client.HTTPConnection, caller: As, listed: str) -> float:
    began = time.perf_counter()
    connection.request("GET", f"/{listed}?limit={PAGE}", headers=caller.headers)
    content = connection.getresponse().read()
    elapsed_ms = 1000 * (time.perf_counter() - began)
    assert len(json.loads(content)["items"]) == PAGE, content[:500]
    return elapsed_ms


def _compare(port: int, owner: As, tagged: As, listed: str, turns: int) -> tuple[float, float]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=ANSWER_SECONDS_MAX)) as connection:
        pairs = [
            (_page_ms(connection, owner, listed), _page_ms(connection, tagged, listed))
            for _ in range(WARM_TURNS + turns)
        ]
    of_owner, of_tag = zip(*pairs[WARM_TURNS:], strict=True)
    return statistics.median(of_owner), statistics.median(of_tag)


def beside_owner(server: MariaDBServer, rounds: int) -> list[Figure]:
    figures = []
    with (
        TemporaryDirectory() as folder,
        fresh_database(server) as url,
        RedisServer() as redis,
        Served(Path(folder), url, redis.url(), workers=1) as served,
        served.namespace(NAMESPACE) as owner,
    ):
        served.node("node-1")
        with closing(Database(url)) as db:
            _fill(db)
        for number, share in enumerate(SHARES):
            body = {"name": f"key-{number}", "role": "viewer", "tag": f"of-{share}=yes"}
            key = owner.post(f"/auth/namespaces/{NAMESPACE}/keys", body).json()["key"]
            with As.login(served.url, NAMESPACE, key) as tagged:
                for listed in LISTS:
                    owner_ms, tag_ms = _compare(served.port, owner, tagged, listed, rounds * TURNS_PER_ROUND)
                    name = f"a page of {listed}, {share} of {GUESTS:,} guests tagged / an owner's"
                    detail = f"{tag_ms:.1f} ms against {owner_ms:.1f} ms"
                    figures.append(Figure(name=name, value=tag_ms / owner_ms, unit="", at_most=1.5, detail=detail))
    return figures
