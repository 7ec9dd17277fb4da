"""Gives a `large_fleet` a past: deleted instances, failures, refusals, tags and an hour of usage events."""

from pymysql.cursors import Cursor

from tests.support.scale.large_fleet import COLUMNS, NOW
from tests.support.scale.production_site import ProductionSite

# A quarter of the guests had a predecessor, whose rows are copies with another last digit in each uuid.
OTHER_UUID = "CONCAT(LEFT(#, 35), IF(RIGHT(#, 1) = '0', '1', '0'))"
HAD_PREDECESSOR = "CRC32(#) % 4 = 0"
STATEMENTS = (
    """INSERT INTO instance_tags (instance_uuid, tag, value)
        SELECT uuid, 'role', CONCAT('role-', CRC32(uuid) % 7) FROM instances WHERE CRC32(name) % 5 = 0""",
    "UPDATE instances SET pause_reason = 'io_error' WHERE state = 'running' AND node_id = 9",
    f"""INSERT INTO events (object_type, object_id, at, level, message, payload)
        SELECT 'instance', instance_uuid, {NOW} - 60000000, 'info', 'usage', '{{"rss kb":3145728,"actual kb":4194304}}'
        FROM charges""",
)


def add(site: ProductionSite) -> None:
    with site.mariadb.connect(site.database.url.database, seconds=600) as connection, connection.cursor() as cursor:
        of_predecessor = {"instance_uuid": OTHER_UUID, "uuid": OTHER_UUID}
        _copy(cursor, "instances", "uuid", {"uuid": OTHER_UUID, "name": "CONCAT('old-', #)", "state": "'deleted'"})
        failed_rarely = "IF(CRC32(uuid) % 20 = 0, 'failed', #)"
        _copy(cursor, "operations", "instance_uuid", {**of_predecessor, "kind": "'delete'", "state": failed_rarely})
        refused_rarely = "IF(CRC32(id) % 20 = 0, 'refused', #)"
        _copy(cursor, "decisions", "instance_uuid", {**of_predecessor, "id": OTHER_UUID, "outcome": refused_rarely})
        for statement in STATEMENTS:
            cursor.execute(statement)
        cursor.execute("ANALYZE TABLE instances, operations, decisions, events, instance_tags")


def _copy(cursor: Cursor, table: str, instance_column: str, changed: dict[str, str]) -> None:
    cursor.execute(COLUMNS, (table,))
    columns = [name for (name,) in cursor.fetchall()]
    listed = ", ".join(f"`{name}`" for name in columns)
    values = ", ".join(changed.get(name, "#").replace("#", f"`{name}`") for name in columns)
    chosen = HAD_PREDECESSOR.replace("#", instance_column)
    cursor.execute(f"INSERT INTO {table} ({listed}) SELECT {values} FROM {table} WHERE {chosen}")
