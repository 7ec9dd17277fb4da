"""What the status advises about a damaged snapshot."""

import pytest

from fleet.ledger.backup import offsite
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.access.reach import Reach
from fleet.services.conditions import of_snapshots
from fleet.services.disk_snapshots import remedies
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.monitoring import attention
from fleet.services.monitoring.status.guest_backups import GuestBackupsReader
from fleet.services.operations.snapshots.restore import restore_instance
from tests.support.rigs import sites
from tests.support.rigs.chains import file_of, stopped_guest
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def test_advice_after_a_failed_restore_follows_what_is_known(site: Outage) -> None:
    def advice(namespace: str | None = None) -> str:
        (failure,) = attention.read(site.db, Reach.of(namespace)).requested_failures.items
        return failure.instead_of_retry

    def mentions_of(command: str) -> list[bool]:
        (condition,) = of_snapshots.damage_probe(site.db).find()
        texts = [advice(), condition.next_step, GuestBackupsReader(site.context).read().summary, advice("system")]
        return [command in text for text in texts]

    guest = stopped_guest(site)
    good = guest.take("good")
    bad = guest.take("bad")
    file_of(site, bad).write_bytes(bytes(bad.size_bytes))
    assert site.carry_out(restore_instance(site.context, guest.uuid, None, bad.uuid, by=FLEET).operation_id) == "failed"
    assert "is being verified" in advice()

    Verifier(site.context).work_off()
    assert f"restore the last good one, good ({good.uuid})" in advice()
    assert mentions_of("offsite") == [False] * 4
    assert remedies.after_failed_restore(site.db, good.uuid, is_admin=True) is None

    lease = leases.acquire(site.db, "test", "test", 3600)
    offsite.record(site.db, lease, copied_at_us=bad.created_at_us - 1)
    assert mentions_of("fleet ctl offsite list") == [True, True, False, False]
    assert mentions_of("fleet ctl offsite fetch") == [True, True, False, False]

    offsite.record(site.db, lease, copied_at_us=bad.created_at_us + 1)
    assert mentions_of("fleet ctl offsite list") == [False] * 4
    assert mentions_of("fleet ctl offsite fetch") == [True, True, True, False]
