"""Registered images: names, and how long a removed image stays."""

from __future__ import annotations

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import images
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.image import Image, ImageFile, ImageFormat
from tests.support.ledger.fleet_setup import events_of

IDS = tuple(f"00000000-0000-4000-8000-00000000000{number}" for number in range(4))


def image(number: int, name: str, *, initrd: bool = False, url: str = "") -> Image:
    return Image(
        id=IDS[number],
        name=name,
        format=ImageFormat.KERNEL if initrd else ImageFormat.QCOW2,
        arch="amd64",
        min_disk_gb=2,
        file=ImageFile(f"{number}" * 64, 5_000_000_000, url),
        initrd=ImageFile(f"{number + 5}" * 64, 7) if initrd else None,
    )


def boot_from(db: Database, image_id: str, state: str) -> None:
    db.unit(lambda conn: Sql("DELETE FROM instances").run(conn).rowcount)
    insert = Sql("""
        INSERT INTO instances (uuid, namespace, name, cpus, memory_mb, disk_gb, request, state, image_id,
            created_at, updated_at)
        VALUES ('u', 'ns', 'web', 1, 1, 1, '{{}}', :state, :image_id, 0, 0)
    """)
    db.unit(lambda conn: insert.run(conn, state=state, image_id=image_id).rowcount)


def test_image_is_found_by_name_and_id_with_all_its_fields(db: Database) -> None:
    made = images.add(db, image(1, "tiny", initrd=True, url="http://host/vmlinuz"), by="system/ops")

    assert made.created_at_us > 0
    assert images.get(db, "tiny") == made == images.by_id(db, IDS[1])
    assert made.initrd == ImageFile("6" * 64, 7)
    with db.read() as conn:
        assert images.get(conn, "tiny") == made
    assert images.get(db, "TINY") is None
    assert events_of(db, "image added")


def test_listing_is_paged_by_name(db: Database) -> None:
    for number, name in enumerate(("c", "a", "b")):
        images.add(db, image(number, name), by=FLEET)

    assert [one.name for one in images.listing(db, 2)] == ["a", "b"]
    assert [one.name for one in images.listing(db, 2, "b")] == ["c"]


def test_second_image_of_name_is_refused_until_first_is_removed(db: Database) -> None:
    images.add(db, image(1, "tiny"), by=FLEET)
    with pytest.raises(Conflict, match="tiny is there already"):
        images.add(db, image(2, "tiny"), by=FLEET)

    assert images.remove(db, "tiny", by=FLEET) is not None
    assert images.add(db, image(2, "tiny"), by=FLEET).id == IDS[2]
    assert images.remove(db, "absent", by=FLEET) is None


def test_removed_image_stays_while_instance_boots_from_it(db: Database) -> None:
    images.add(db, image(1, "tiny", initrd=True), by=FLEET)
    images.add(db, image(2, "by-url", url="https://host/disk.qcow2"), by=FLEET)
    boot_from(db, IDS[1], "stopped")
    images.remove(db, "tiny", by=FLEET)

    assert images.delete_unused(db) == 0
    assert images.get(db, "tiny") is None
    assert images.by_id(db, IDS[1]) is not None
    assert images.stored_digests(db) == {"1" * 64, "2" * 64, "6" * 64}
    assert images.url_file_sizes(db) == {"2" * 64: 5_000_000_000}

    boot_from(db, IDS[1], "deleted")
    assert images.delete_unused(db) == 1
    assert images.by_id(db, IDS[1]) is None
    assert images.stored_digests(db) == {"2" * 64}


def test_stored_response_returns_same_image(db: Database) -> None:
    from fleet.ledger.records.requests import idempotency

    made = images.add(
        db, image(1, "tiny", initrd=True), Keyed(namespace="system", key="k", digest="d", status=201), by=FLEET
    )

    kept = idempotency.find(db, "system", "k")
    assert kept is not None
    assert images.from_kept(kept.answer) == made
