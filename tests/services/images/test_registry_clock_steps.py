"""The time of a removal and that of a file decide whether the file goes, and they come from different clocks."""

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.records import images
from fleet.services.access.authentication import Caller
from fleet.services.images import registry
from fleet.services.images.image_store import ImageStore, PartialFile
from fleet.services.images.registry import NewImage, Source
from tests.hypervisor.image_files import qcow2
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute

ADMIN = Caller(namespace="system", key="ops")


def add(ctx, store):
    upload = PartialFile(store)
    upload.write(qcow2())
    sha256 = upload.keep()
    upload.close()
    registry.add(ctx, ADMIN, NewImage(name="a", file=Source(sha256=sha256)), None)
    return sha256


def test_removal_by_a_clock_that_was_ahead_does_not_cover_a_later_addition(db, tmp_path):
    ctx = bootstrap.with_parts(load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path)}), db, lambda _wake: None, {})
    store = ImageStore(str(tmp_path))
    add(ctx, store)
    with time_travel.ago(db, -3600):
        registry.remove(ctx, ADMIN, "a")

    sha256 = add(ctx, store)
    (for_other_hosts,) = images.needed_files(db)
    assert for_other_hosts.added_at_us >= images.removal_times_us(db)[sha256]

    execute(db, "DELETE FROM images")  # as in a backup from before the second addition
    registry.delete_unneeded(ctx)
    assert store.path(sha256).exists()
