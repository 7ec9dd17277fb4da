"""A fleet of thousands of nodes with running guests, built in seconds.

The site's release makes one node and its guests through its API and its daemons. SQL then copies their rows, whatever
columns the release has. A copy differs in its ids, names, rack, namespace, token and times of creation.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager

from pymysql.cursors import Cursor

from tests.support.scale.production_site import START_SECONDS_MAX, Node, ProductionSite

ORIGINAL = "node-00000"
GUEST = {"cpus": 2, "memory_mb": 4096, "disk_gb": 20}
NODES_PER_RACK = 8
NAMESPACES = 50
NOW = "CAST(UNIX_TIMESTAMP(NOW(6)) * 1000000 AS SIGNED)"
UUID = re.compile(r"\b([0-9a-f]{8})((?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\b")
UUID_STEP = 2_654_435_761  # odd, so that no two copies get the same first 32 bits; large, so that they look random

# SQL for the copy number `seq`, which counts from 1.
NAME = "CONCAT('node-', LPAD(seq, 5, '0'))"
RACK = f"CONCAT('r', seq DIV {NODES_PER_RACK})"
NAMESPACE = f"CONCAT('tenant-', seq % {NAMESPACES})"
EARLIER = "# - seq * 1000000"
RENAMED = f"REPLACE(#, '{ORIGINAL}', {NAME})"
FIRST_BITS = f"(CAST(CONV(LEFT(#, 8), 16, 10) AS UNSIGNED) + seq * {UUID_STEP}) % {2**32}"
NEW_UUID = f"CONCAT(LOWER(LPAD(HEX({FIRST_BITS}), 8, '0')), SUBSTR(#, 9))"
NEW_MAC = "CONCAT('02:', LOWER(INSERT(LPAD(HEX(seq), 4, '0'), 3, 0, ':')), RIGHT(#, 9))"
# The value of a column in a copy, where `#` is the original's: first by table, then for all tables.
COPIED: Mapping[str, Mapping[str, str]] = {
    "nodes": {"id": "# + seq", "labels": f"JSON_OBJECT('rack', {RACK})"},
    "node_labels": {"value": RACK},
    "node_metrics": {},
    "scheduler_node_capacity": {},
    "instances": {"addresses_listed": "'yes'"},  # else the reconciler would begin with a backlog
    "instance_addresses": {"address": NEW_MAC},
    "charges": {"id": "NULL"},
    "operations": {"finished_at": EARLIER},
    "decisions": {"id": NEW_UUID},
    "events": {"id": "NULL", "object_id": f"IF(object_type = 'node', {NAME}, {NEW_UUID})"},
}
IN_ALL_TABLES = {
    **dict.fromkeys(("uuid", "instance_uuid", "decision_id"), NEW_UUID),
    **dict.fromkeys(("name", "request", "payload", "summary"), RENAMED),
    "node_id": "# + seq",
    "namespace": NAMESPACE,
    "created_at": EARLIER,
}
TOKEN_COLUMNS = ("token_digest", "token_hash")  # the peer of the benchmarks has the second name
COLUMNS = """
    SELECT column_name FROM information_schema.columns
    WHERE table_schema = DATABASE() AND table_name = %s AND is_generated = 'NEVER'
"""


def build(
    site: ProductionSite, nodes: int, guests: int = 20, backend: str = "simulated", *, deleted: bool = False
) -> list[Node]:
    """Fill an empty site with active nodes that run `guests` instances each. No daemon is running afterwards.

    Nodes with the backend `libvirt` run only through `ProductionSite.imitate`, and cannot migrate.
    With `deleted`, only the records of the guests are left.
    """
    original = _make_original(site, guests, backend, deleted=deleted)
    with _cursor(site) as cursor:
        _copy_rows(cursor, nodes - 1, original.token)
    names = [f"node-{number:05d}" for number in range(nodes)]
    if guests:
        domains = site.domains_file(ORIGINAL).read_text()
        for number, name in enumerate(names[1:], start=1):
            site.domains_file(name).write_text(_copy_domains(domains, number, name))
    refresh_samples(site)
    return [
        Node(original.id + number, name, original.token.replace(ORIGINAL, name), backend)
        for number, name in enumerate(names)
    ]


def refresh_samples(site: ProductionSite, ahead_seconds: int = 0) -> None:
    """Date all samples now. Nodes without daemons then stay active for two minutes plus `ahead_seconds`."""
    with _cursor(site) as cursor:
        for table in ("scheduler_node_capacity", "node_metrics"):
            cursor.execute(f"UPDATE {table} SET sample_at = {NOW} + {ahead_seconds * 10**6}, updated_at = {NOW}")


@contextmanager
def _cursor(site: ProductionSite) -> Iterator[Cursor]:
    with site.mariadb.connect(site.database.url.database, seconds=600) as connection, connection.cursor() as cursor:
        yield cursor


def _make_original(site: ProductionSite, guests: int, backend: str, *, deleted: bool) -> Node:
    site.start_api()
    with closing(site.client()) as admin:
        declared = {"name": ORIGINAL, "backend": backend, "arch": "amd64", "labels": {"rack": "r0"}}
        admin.request("POST", "/nodes", declared)
        node = Node(1, ORIGINAL, admin.request("POST", f"/nodes/{ORIGINAL}/token")["token"], backend)
        site.configure_nodes([node])
        site.imitate([node])
        site.processes.wait_until(
            "the first sample", lambda: admin.get(f"/nodes/{ORIGINAL}")["state"] == "active", START_SECONDS_MAX
        )
        admin.request(
            "PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": "0"}
        )  # it would refuse a burst on one node
        for number in range(guests):
            body = {"name": f"{ORIGINAL}-guest-{number}", **GUEST}
            site.processes.wait_until(
                "the API admits a guest", lambda body=body: admin.send("POST", "/instances", body).ok, START_SECONDS_MAX
            )
        site.processes.wait_until(
            "the guests run", lambda: len(admin.get_all("/instances?state=running")) == guests, START_SECONDS_MAX
        )
        if deleted:
            for instance in admin.get_all("/instances"):
                admin.request("DELETE", f"/instances/{instance['uuid']}")
            site.processes.wait_until("the guests are gone", lambda: not admin.get_all("/instances"), START_SECONDS_MAX)
        admin.request("DELETE", "/admin/config/SCHEDULER_TARGET_LOAD")
    site.processes.stop()
    return node


def _copy_rows(cursor: Cursor, copies: int, token: str) -> None:
    # Within days of their creates, the guests' expected demand has faded and samples include them.
    cursor.execute("UPDATE scheduler_node_capacity SET expected_demand = 0, pending_memory_mb = 0, pending_disk_gb = 0")
    cursor.execute("UPDATE charges SET placed_at = placed_at - 86400000000, settled_at = settled_at - 86400000000")
    if not copies:
        return
    token_hash = f"CONCAT('sha256$', SHA2(REPLACE('{token}', '{ORIGINAL}', {NAME}), 256))"
    for table, own in COPIED.items():
        changed = {**IN_ALL_TABLES, **dict.fromkeys(TOKEN_COLUMNS, token_hash), **own}
        cursor.execute(COLUMNS, (table,))
        columns = [name for (name,) in cursor.fetchall()]
        listed = ", ".join(f"`{name}`" for name in columns)
        values = ", ".join(changed.get(name, "#").replace("#", f"`{name}`") for name in columns)
        only = "WHERE object_type IN ('node', 'instance')" if table == "events" else ""
        cursor.execute(f"INSERT INTO {table} ({listed}) SELECT {values} FROM seq_1_to_{copies} JOIN {table} {only}")
        cursor.execute(f"ANALYZE TABLE {table}")
    cursor.execute(f"INSERT INTO namespaces (name, created_at) SELECT {NAMESPACE}, {NOW} FROM seq_1_to_{NAMESPACES}")
    cursor.execute(COLUMNS, ("cluster_capacity",))
    sums = [
        name for (name,) in cursor.fetchall() if name.startswith(("total_", "unlimited_", "unclaimed_", "counted_"))
    ]
    cursor.execute("UPDATE cluster_capacity SET " + ", ".join(f"{name} = {name} * {copies + 1}" for name in sums))


def _copy_domains(text: str, number: int, name: str) -> str:
    """Change the simulated hypervisor's file as the SQL changes the rows."""
    text = UUID.sub(lambda found: f"{(int(found[1], 16) + number * UUID_STEP) % 2**32:08x}{found[2]}", text)
    text = text.replace('"namespace": "system"', f'"namespace": "tenant-{number % NAMESPACES}"')
    return text.replace(ORIGINAL, name)
