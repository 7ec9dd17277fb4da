"""An ISO cannot be removed while an instance uses it."""

from functools import partial

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.plan import Outdated, Plan, Written
from fleet.ledger.records import cdroms, images, instances
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.image import ImageFormat
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.ledger.network_setup import remove, set_state
from tests.support.services.placement_setup import context, created, node
from tests.support.storage.iso_files import add_iso


def guest(db, **fields):
    ctx = context(db)
    node(db, ctx, "a")
    return ctx, created(ctx, name="box", disk_gb=1, **fields)


def holding(made, image):
    hold = cdroms.Hold(instance_uuid=made.uuid, drive=2, image_id=image.id, operation_uuid=made.operation_id)
    return Plan(cdroms=(hold,))


def test_iso_is_stored_with_its_format(db):
    added = add_iso(db)

    assert added.format is ImageFormat.ISO
    assert images.listing(db, 10) == [added] == [images.get(db, "installer")]
    assert rows(db, "SELECT format FROM images") == [{"format": "iso"}]


def test_iso_is_in_use_until_its_instance_is_deleted(db):
    added = add_iso(db)
    ctx, made = guest(db, cdroms=["", "installer"])

    with pytest.raises(Conflict, match=rf"in a drive of \S+/box; .*cdrom eject {made.uuid} --drive 2"):
        images.remove(db, "installer", by=FLEET)
    assert images.in_drives(db, made.uuid) == (None, images.get(db, "installer"))

    remove(ctx, made)
    assert images.remove(db, "installer", by=FLEET) == added
    assert images.delete_unused(db) == 1


def test_hold_of_an_insert_ends_with_its_operation(db):
    added = add_iso(db)
    ctx, made = guest(db)
    assert apply(db, [holding(made, added)]) == [Written()]
    assert images.in_drives(db, made.uuid) == ()
    with pytest.raises(Conflict):
        images.remove(db, "installer", by=FLEET)

    set_state(ctx, made, "running")

    assert images.remove(db, "installer", by=FLEET) == added
    assert apply(db, [holding(made, added)]) == [Outdated("cdrom")]


def test_change_of_a_drive_frees_the_cdrom_before(db):
    add_iso(db)
    second = add_iso(db, "second")
    _, made = guest(db, cdroms=["installer"])

    for image_id, names, freed in ((second.id, ["second"], "installer"), (None, [], "second")):
        loaded = cdroms.Loaded(instance_uuid=made.uuid, drive=1, image_id=image_id)
        apply(db, [Plan(changes=(InstanceChange(uuid=made.uuid, cdroms=names),), cdroms=(loaded,))])

        assert list(instances.get(db, made.uuid).cdroms) == names
        assert images.remove(db, freed, by=FLEET)
    assert instances.get(db, made.uuid).virtual_hardware.tablet


def test_cdrom_that_an_earlier_api_has_removed_keeps_its_file(db):
    added = add_iso(db)
    guest(db, cdroms=["installer"])

    execute(db, "UPDATE images SET removed_at = 1")

    assert images.delete_unused(db) == 0
    assert images.stored_digests(db) == {added.file.sha256}


def test_removal_waits_for_an_uncommitted_use_and_is_refused(maria, mariadb_ledger_url):
    added = add_iso(maria)
    _, made = guest(maria)

    with open_transaction(maria) as conn:
        cdroms.HOLD.run(conn, instance_uuid=made.uuid, drive=1, operation_uuid="", image_id=added.id)
        removal = Other(mariadb_ledger_url, partial(images.remove, name="installer", by=FLEET))
        removal.stands(maria)

    with pytest.raises(Conflict):
        removal.result()


def test_use_waits_for_an_uncommitted_removal_and_is_refused(maria, mariadb_ledger_url):
    added = add_iso(maria)
    _, made = guest(maria)

    with open_transaction(maria) as conn:
        images.REMOVE.run(conn, id=added.id)
        use = Other(mariadb_ledger_url, partial(apply, plans=[holding(made, added)]))
        use.stands(maria)

    assert use.result() == [Outdated("cdrom")]
