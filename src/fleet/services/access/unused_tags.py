"""The warning for a key or a grant whose tag selects nothing, as a misspelt one does."""

from fleet.ledger.db.database import Database
from fleet.ledger.records.instance_queries import instance_search
from fleet.model.access.reach import Reach
from fleet.model.access.rights import TagLimit
from fleet.model.input_errors import shown


def tag_warnings(db: Database, namespace: str, tag: TagLimit | None) -> list[str]:
    if tag is None or instance_search.positions(db, instance_search.selection_of(Reach(namespace, tag), None, {}), 1):
        return []
    return [f"no instance of namespace {namespace} has the tag {shown(tag)}, so it gives access to none yet"]
