"""Registered images. A removed image frees its name at once, but keeps its row while an instance or snapshot has it."""

import json
from dataclasses import asdict, dataclass, replace

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Source, Sql, WideSelect, from_row
from fleet.ledger.records import cdroms, events
from fleet.ledger.records.requests import idempotency
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.expected_values import Values, require_as_expected
from fleet.model.image import IMPORTED_PREFIX, Image, ImageFile, ImageFormat
from fleet.names import qualified

GET = WideSelect(
    """id, name, format, arch, firmware, min_disk_gb, sha256, size_bytes, url,
    initrd_sha256, initrd_size_bytes, initrd_url, created_at, removed_at""",
    "FROM images WHERE live_name = :name",
)
BY_ID = Sql("SELECT * FROM images WHERE id = :id")
EVER_NAMED = Sql("SELECT * FROM images WHERE name = :name ORDER BY removed_at IS NOT NULL, created_at DESC LIMIT 500")
LOCK = Sql("SELECT live_name FROM images WHERE id = :id {for_update}")
LIST = Sql("SELECT * FROM images WHERE live_name > :after ORDER BY live_name LIMIT :limit")
INSERT = Sql("""
    INSERT INTO images (id, name, format, arch, firmware, min_disk_gb, sha256, size_bytes, url,
        initrd_sha256, initrd_size_bytes, initrd_url, created_at)
    VALUES (:id, :name, :format, :arch, :firmware, :min_disk_gb, :sha256, :size_bytes, :url,
        :initrd_sha256, :initrd_size_bytes, :initrd_url, {now})
""")
SAME_FILES = Sql("""
    SELECT id FROM images WHERE sha256 = :sha256 AND initrd_sha256 = :initrd_sha256 AND firmware = :firmware
        AND (format = 'iso') = (:format = 'iso')
    ORDER BY removed_at IS NOT NULL
""")
# Nobody has removed this image, so its time is older than any file (`removal_times_us`).
HIDE = Sql("UPDATE images SET name = :name, removed_at = 0 WHERE id = :id")
REMOVE = Sql("UPDATE images SET removed_at = {now} WHERE id = :id AND removed_at IS NULL")
_HAS_INSTANCE = f"""(EXISTS (SELECT 1 FROM instances i WHERE i.image_id = images.id AND i.state <> 'deleted')
    OR EXISTS (SELECT 1 FROM {cdroms.IN_USE} WHERE instance_discs.image_id = images.id))"""
# A snapshot keeps the row of its image. It has the whole disk, so it needs the files only of a kernel.
_NEEDS_FILES = f"(removed_at IS NULL OR format = 'kernel' OR {_HAS_INSTANCE})"
# Read first and delete by key: a DELETE with this condition would lock rows that creates are writing.
UNUSED = Sql(f"""
    SELECT id FROM images WHERE removed_at IS NOT NULL AND NOT {_HAS_INSTANCE}
        AND NOT EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.image_id = images.id AND s.state <> 'deleted') LIMIT 500
""")
DELETE = Sql("DELETE FROM images WHERE id IN :ids")
STORED = Sql(f"""
    SELECT sha256 FROM images WHERE {_NEEDS_FILES} UNION SELECT initrd_sha256 FROM images WHERE initrd_sha256 <> ''
""")
# The row goes with the first control host's files. The others learn of the removal from its event.
REMOVED = Sql("SELECT sha256, initrd_sha256, removed_at FROM images WHERE removed_at IS NOT NULL")
REMOVAL_EVENTS = Sql("""
    SELECT at, payload FROM events WHERE object_type = 'cluster' AND object_id = 'images' AND message = 'image removed'
    ORDER BY id DESC LIMIT 1000
""")
FROM_URLS = Sql(f"""
    SELECT sha256, size_bytes FROM images WHERE url <> '' AND {_NEEDS_FILES}
    UNION SELECT initrd_sha256, initrd_size_bytes FROM images WHERE initrd_url <> ''
""")
NEEDED_FILES = Sql(f"""
    SELECT sha256, size_bytes, MAX(created_at) AS added_at_us FROM (
        SELECT sha256, size_bytes, created_at FROM images WHERE size_bytes > 0 AND {_NEEDS_FILES}
        UNION SELECT initrd_sha256, initrd_size_bytes, created_at FROM images WHERE initrd_sha256 <> ''
    ) files GROUP BY sha256, size_bytes ORDER BY size_bytes
""")
_STAND_INS = f"SELECT id FROM images WHERE size_bytes = 0 AND url = '' AND INSTR(name, '{IMPORTED_PREFIX}') <> 1"
_LACKS_IMAGE = f"""origin = 'rebuilt' AND image <> '' AND state <> 'deleted'
    AND (image_id IS NULL OR image_id IN ({_STAND_INS}))"""
UNLINKED = Sql(f"SELECT uuid, node_id FROM instances WHERE {_LACKS_IMAGE}")
LINK = Sql(f"UPDATE instances SET image_id = :image_id, updated_at = {{now}} WHERE uuid = :uuid AND {_LACKS_IMAGE}")


@dataclass(frozen=True, slots=True)
class NeededFile:
    sha256: str
    size_bytes: int
    added_at_us: int  # of the latest image that has it


def get(source: Source, name: str) -> Image | None:
    return next(map(from_kept, GET.all(source, name=name)), None)


def by_id(source: Source, image_id: str) -> Image | None:
    """Return an image, even if it is removed."""
    return next(map(from_kept, BY_ID.all(source, id=image_id)), None)


def in_drives(source: Source, instance_uuid: str) -> tuple[Image | None, ...]:
    """Return an instance's CD-ROMs by drive, up to the last drive that has one."""
    ids = cdroms.inserted_ids(source, instance_uuid)
    drives = range(1, max(ids, default=0) + 1)
    return tuple(by_id(source, ids[drive]) if drive in ids else None for drive in drives)


def ever_named(db: Database, name: str) -> list[Image]:
    """Return the image with this name, and then the removed ones that had it, newest first."""
    return [from_kept(row) for row in EVER_NAMED.all(db, name=name)]


def listing(db: Database, limit: int, after: str = "") -> list[Image]:
    return [from_kept(row) for row in LIST.all(db, limit=limit, after=after)]


def add(db: Database, image: Image, keyed: idempotency.Keyed | None = None, *, by: Actor) -> Image:
    """Register an image and return it with its creation time. Raises `Conflict` if the name is taken."""

    def work(conn: Connection) -> Image:
        INSERT.run(conn, _columns(image))
        _record(conn, "image added", image, by)
        row = BY_ID.one(conn, id=image.id)
        idempotency.keep(conn, keyed, row)
        return from_kept(row)

    try:
        return db.unit_once(work, lambda conn, _: LOCK.first(conn, id=image.id))
    except IntegrityError:
        require_free(db, image.name)
        raise


def remember(db: Database, image: Image) -> str:
    """Return the id of an image with these files. If the ledger has lost it, add it as a removed one."""
    values = _columns(image)

    def work(conn: Connection) -> str:
        known: str | None = SAME_FILES.scalar(conn, **values)
        if known is None:
            INSERT.run(conn, values, name=image.id)  # another image may have its name by now
            HIDE.run(conn, values)
        return known or image.id

    return db.unit(work)


def unlinked_instances(db: Database) -> dict[str, int | None]:
    """Return the node id of each instance that a rebuild of the ledger has recorded without its image, by uuid."""
    return {row["uuid"]: row["node_id"] for row in UNLINKED.all(db)}


def link(db: Database, instance_uuid: str, image_id: str) -> None:
    db.unit(lambda conn: LINK.run(conn, uuid=instance_uuid, image_id=image_id))


def require_free(db: Database, name: str) -> None:
    if get(db, name) is not None:
        message = f"an image named {name} is there already; remove it first, or choose another name"
        raise Conflict(message, state="exists")


def remove(db: Database, name: str, *, expected: Values | None = None, by: Actor) -> Image | None:
    """Raises `Conflict` for an ISO that is in use."""

    def work(conn: Connection) -> Image | None:
        image = get(conn, name)
        if image is None or REMOVE.run(conn, id=image.id).rowcount == 0:
            return None
        require_as_expected(expected, {"sha256": image.file.sha256})
        if image.format is ImageFormat.ISO:
            _require_ejected(conn, image)
        _record(conn, "image removed", image, by)
        return image

    return db.unit_once(work, lambda conn, image: LOCK.scalar(conn, id=image.id) is None)


def _require_ejected(conn: Connection, image: Image) -> None:
    users = cdroms.users(conn, image.id)
    if not users:
        return
    names = ", ".join(qualified(user.namespace, user.name) for user in users)
    if len(users) == cdroms.USERS_SHOWN_MAX:
        names += " and perhaps more"
    problem = f"the ISO {image.name} is in a drive of {names}"
    remedy = f"eject it first, as with `fleet instance cdrom eject {users[0].uuid} --drive {users[0].drive}`"
    raise Conflict(f"{problem}; {remedy}", state="in_use")


def delete_unused(db: Database) -> int:
    """Delete removed images that no instance boots from, and return their number."""
    ids = UNUSED.scalars(db)
    return db.unit(lambda conn: DELETE.run(conn, ids=ids).rowcount) if ids else 0


def stored_digests(db: Database) -> frozenset[str]:
    """Return the digests of the files that the API must keep."""
    return frozenset(STORED.scalars(db))


def needed_files(db: Database) -> list[NeededFile]:
    """Return the files that each control host should have, the smallest first."""
    removals_us = removal_times_us(db)
    files = [NeededFile(**row) for row in NEEDED_FILES.all(db)]
    # A file that is needed has outlasted every removal so far, even if the clock has stepped back since.
    return [replace(file, added_at_us=max(file.added_at_us, removals_us.get(file.sha256, 0))) for file in files]


def removal_times_us(db: Database) -> dict[str, int]:
    """Return when an image with each file was last removed, by digest."""
    removals = [dict(row) for row in REMOVED.all(db)]
    removals += [json.loads(row["payload"]) | {"removed_at": row["at"]} for row in REMOVAL_EVENTS.all(db)]
    times_us = {}
    for removal in sorted(removals, key=lambda removal: removal["removed_at"]):
        for sha256 in filter(None, (removal["sha256"], removal.get("initrd_sha256"))):
            times_us[sha256] = removal["removed_at"]
    return times_us


def url_file_sizes(db: Database) -> dict[str, int]:
    """Return the files that were added by URL: their sizes in bytes, by digest."""
    return {row["sha256"]: row["size_bytes"] for row in FROM_URLS.all(db)}


def from_kept(row: Record) -> Image:
    """Build an image from its row, or from the copy of it that an idempotency key stores."""
    initrd = ImageFile(row["initrd_sha256"], row["initrd_size_bytes"], row["initrd_url"])
    return from_row(Image, row, file=from_row(ImageFile, row), initrd=initrd if initrd.sha256 else None)


def _columns(image: Image) -> Record:
    initrd = {f"initrd_{name}": value for name, value in asdict(image.initrd or ImageFile("", 0)).items()}
    return {**asdict(image), **asdict(image.file), **initrd}


def _record(conn: Connection, message: str, image: Image, by: Actor) -> None:
    payload = {"image": image.name, "id": image.id, "sha256": image.file.sha256}
    if image.initrd is not None:
        payload["initrd_sha256"] = image.initrd.sha256
    events.record(conn, "cluster", "images", message, payload, by=by)
