"""Where pinned guests, siblings, and the guests that a stopped guest requires were before their wave.

The notes are a parameter of the latest maintenance, which retention keeps. The next maintenance takes them over.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records.task_state import tasks
from fleet.model.tasks.task import DEADLINE_SECONDS, Task
from fleet.model.tasks.task_params import MaintenanceParams

_PATH = MaintenanceParams.path("displaced")
_LATEST = "SELECT task_id FROM maintenance_nodes ORDER BY node LIMIT 1"
LATEST = Sql(_LATEST)
NOTES = Sql(f"SELECT JSON_EXTRACT(params, '{_PATH}') FROM tasks WHERE id = ({_LATEST})")
HOMES = Sql("""
    SELECT c.instance_uuid, n.name FROM charges c JOIN nodes n ON n.id = c.node_id
    WHERE c.namespace = :namespace AND c.role = 'primary'
""")


@dataclass(frozen=True, slots=True)
class Note:
    node: str
    siblings: int  # how many shared that node with it
    task_ids: Sequence[str] = ()  # the tries to put it back
    required_by: Sequence[str] = ()  # the uuids of the stopped guests on that node that require it


def notes(source: Source) -> dict[str, Note]:
    """Return them by uuid."""
    return {uuid: Note(**fields) for uuid, fields in json.loads(NOTES.scalar(source) or "{}").items()}


def homes(source: Source, namespace: str) -> dict[str, str]:
    """Return the node of each instance, by uuid."""
    return {row["instance_uuid"]: row["name"] for row in HOMES.all(source, namespace=namespace)}


def store(conn: Connection, changed: Mapping[str, Note | None]) -> None:
    """None deletes a note."""
    if changed:
        patch = {uuid: note and asdict(note) for uuid, note in changed.items()}
        tasks.patch_params(conn, LATEST.scalar(conn), MaintenanceParams.patch(displaced=patch))


def forget(db: Database, uuids: Collection[str]) -> None:
    if uuids:
        db.unit(lambda conn: store(conn, dict.fromkeys(uuids)))


def begin_return(conn: Connection, task: Task, known: Mapping[str, Note]) -> None:
    uuids = known.keys() & {move.instance_uuid for move in task.moves}
    store(conn, {uuid: replace(known[uuid], task_ids=[*known[uuid].task_ids, task.id]) for uuid in uuids})
    tasks.insert(conn, task, DEADLINE_SECONDS)
