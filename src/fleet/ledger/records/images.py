"""Registered images. A removed one keeps its row for as long as an instance boots from it; its name is free at once."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from sqlalchemy import Connection, RowMapping
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, SqlOfLists
from fleet.ledger.records import events, idempotency
from fleet.ledger.records.idempotency import Keyed
from fleet.model.errors import Conflict
from fleet.model.image import Image, ImageFile, ImageFormat

OBJECT_TYPE: Final = "cluster"
OBJECT_ID: Final = "images"
"""Whose timeline has the events of all images."""

GET = Sql("SELECT * FROM images WHERE live_name = :name")
BY_ID = Sql("SELECT * FROM images WHERE id = :id")
LIST = Sql("SELECT * FROM images WHERE live_name > :after ORDER BY live_name LIMIT :limit")
INSERT = Sql("""
    INSERT INTO images (id, name, format, arch, min_disk_gb, sha256, size_bytes, url,
        initrd_sha256, initrd_size_bytes, initrd_url, created_at)
    VALUES (:id, :name, :format, :arch, :min_disk_gb, :sha256, :size_bytes, :url,
        :initrd_sha256, :initrd_size_bytes, :initrd_url, {now})
""")
REMOVE = Sql("UPDATE images SET removed_at = {now} WHERE id = :id AND removed_at IS NULL")
# Read without locks, then deleted by key: a deletion that looks at instances would lock rows that creates are writing.
UNUSED = Sql("""
    SELECT id FROM images WHERE removed_at IS NOT NULL
    AND NOT EXISTS (SELECT 1 FROM instances WHERE instances.image_id = images.id AND instances.state <> 'deleted')
    LIMIT 500
""")
DELETE = SqlOfLists("DELETE FROM images WHERE id IN ({ids})")
STORED = Sql("""
    SELECT sha256 FROM images WHERE url = ''
    UNION SELECT initrd_sha256 FROM images WHERE initrd_sha256 <> '' AND initrd_url = ''
""")


def get(source: Connection | Database, name: str) -> Image | None:
    """Return the image that has this name now."""
    return _one(source, GET, name=name)


def by_id(source: Connection | Database, image_id: str) -> Image | None:
    """Return an image, also one that is removed and still in use."""
    return _one(source, BY_ID, id=image_id)


def _one(source: Connection | Database, statement: Sql, **binds: str) -> Image | None:
    if isinstance(source, Database):
        with source.read() as conn:
            return _one(conn, statement, **binds)
    row = statement.run(source, binds).mappings().first()
    return None if row is None else _image(row)


def listing(db: Database, limit: int, after: str = "") -> list[Image]:
    """Return images by name, from after `after` on."""
    with db.read() as conn:
        return [_image(row) for row in LIST.run(conn, limit=limit, after=after).mappings()]


def add(db: Database, image: Image, keyed: Keyed | None = None, *, by: str = "") -> Image:
    """Register an image, and return it with its time.

    Raises:
        Conflict: the name is taken.
    """
    initrd = image.initrd or ImageFile("", 0)
    row = {
        "id": image.id,
        "name": image.name,
        "format": str(image.format),
        "arch": image.arch,
        "min_disk_gb": image.min_disk_gb,
        "sha256": image.file.sha256,
        "size_bytes": image.file.size_bytes,
        "url": image.file.url,
        "initrd_sha256": initrd.sha256,
        "initrd_size_bytes": initrd.size_bytes,
        "initrd_url": initrd.url,
    }

    def work(conn: Connection) -> Image:
        INSERT.run(conn, row)
        payload = {"image": image.name, "id": image.id, "sha256": image.file.sha256}
        events.record(conn, OBJECT_TYPE, OBJECT_ID, "image added", payload, by=by)
        made = BY_ID.run(conn, id=image.id).mappings().one()
        idempotency.keep(conn, keyed, {**row, "created_at": made["created_at"]})
        return _image(made)

    try:
        return db.unit(work, on_lost=lambda: by_id(db, image.id))
    except IntegrityError:
        require_free(db, image.name)
        raise


def require_free(db: Database, name: str) -> None:
    """Refuse a name that an image has.

    Raises:
        Conflict: it is taken.
    """
    if get(db, name) is not None:
        detail = f"an image named {name} is there already; remove it first, or choose another name"
        raise Conflict(detail, state="exists")


def remove(db: Database, name: str, *, by: str = "") -> Image | None:
    """Take an image out of the list, and return it; None: there is none. `delete_unused` forgets it."""
    found: list[Image] = []

    def work(conn: Connection) -> Image | None:
        image = get(conn, name)
        if image is None or REMOVE.run(conn, id=image.id).rowcount == 0:
            return None
        found.append(image)
        payload = {"image": name, "id": image.id, "sha256": image.file.sha256}
        events.record(conn, OBJECT_TYPE, OBJECT_ID, "image removed", payload, by=by)
        return image

    def gone() -> Image | None:
        standing = get(db, name)
        return found[-1] if found and (standing is None or standing.id != found[-1].id) else None

    return db.unit(work, on_lost=gone)


def delete_unused(db: Database) -> int:
    """Forget removed images from which no instance boots, and return how many."""

    def work(conn: Connection) -> int:
        ids = [row.id for row in UNUSED.run(conn)]
        return DELETE.run(conn, {"ids": ids}).rowcount if ids else 0

    return db.unit(work)


def stored_digests(db: Database) -> frozenset[str]:
    """Return the digests of all files that the API has to keep."""
    with db.read() as conn:
        return frozenset(row.sha256 for row in STORED.run(conn))


def from_kept(kept: Mapping[str, Any]) -> Image:
    """Return the image of an answer that was kept for retries."""
    return _image(kept)


def _image(row: RowMapping | Mapping[str, Any]) -> Image:
    initrd = ImageFile(row["initrd_sha256"], row["initrd_size_bytes"], row["initrd_url"])
    return Image(
        id=row["id"],
        name=row["name"],
        format=ImageFormat(row["format"]),
        arch=row["arch"],
        min_disk_gb=row["min_disk_gb"],
        file=ImageFile(row["sha256"], row["size_bytes"], row["url"]),
        initrd=initrd if initrd.sha256 else None,
        created_at_us=row["created_at"],
    )
