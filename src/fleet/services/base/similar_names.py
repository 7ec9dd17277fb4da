"""The registered names that resemble an unknown one. The caller decides who may see them."""

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_names
from fleet.ledger.records import images
from fleet.ledger.records.access import namespaces
from fleet.model.spelling import COMPARED_MAX, nearest, nearest_but_siblings


def similar_nodes(db: Database, *names: str) -> list[str]:
    """Look at the first of `names` that is not registered."""
    known = node_names.ids(db)
    unknown = next((name for name in names if name not in known), "")
    return nearest_but_siblings(unknown, known)


def similar_images(db: Database, name: str) -> list[str]:
    return nearest(name, (image.name for image in images.listing(db, COMPARED_MAX)))


def similar_namespaces(db: Database, name: str) -> list[str]:
    return nearest(name, (namespace.name for namespace in namespaces.listing(db, COMPARED_MAX)))
