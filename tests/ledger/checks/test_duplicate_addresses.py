"""An address that two instances have is reported, and stays taken whichever of them goes."""

import json
from contextlib import nullcontext

import pytest

from fleet.cli import app
from fleet.cli.commands import ctl
from fleet.ledger.checks import address_list, duplicate_addresses, observed_domains
from fleet.ledger.networks import addresses
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import AddressTaken
from fleet.services.access.authentication import Caller
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.audit.domain_differences import differences
from fleet.services.monitoring.metrics import Gauges
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.ledger.network_setup import PROD, THREE, define, host, remove, report, set_state
from tests.support.services.placement_setup import context, create, created, refused
from tests.support.services.update_setup import update

ONLY = "192.0.2.10"
KEPT = Domain(
    uuid="8d1c7b1e-0000-4000-8000-000000000001",
    name="kept",
    state=DomainState.RUNNING,
    owned=True,
    vcpus=1,
    memory_mb=64,
    disk_gb=1,
    request={"networks": ["lan"], "interfaces": {"lan": {"automatic": {"addresses": [f"{ONLY}/24"]}}}},
)


@pytest.fixture
def ctx(db):
    ctx = context(db)
    host(ctx, "a", "lan", "dmz")
    define(ctx, **THREE | {"range": f"{ONLY}-{ONLY}"})
    return ctx


def revived(ctx):
    """Return an instance that a backup has brought back. `KEPT` has got its address since."""
    db = ctx.database
    old = created(ctx, PROD, name="old")
    set_state(ctx, old, "running")
    discard_open_work(db, "admin")
    (node,) = observed_domains.nodes(db)
    found = domain_audit.Audit(differences(db, node, lambda: [KEPT]), {})
    list(ledger_rebuild.rebuild(ctx, found, "admin", dry_run=False))
    return old


def test_rebuilt_guest_keeps_its_address_when_the_revived_record_is_deleted(db, ctx):
    fleet_setup.delete(db, revived(ctx).uuid)

    for tidy in (lambda: None, lambda: addresses.remove_free(db), lambda: address_list.complete(db)):
        tidy()
        assert refused(create(ctx, PROD)).code == "range_full"
        assert duplicate_addresses.known(db) == []
    assert fleet_setup.rows(db, "SELECT * FROM shared_addresses") == []
    with pytest.raises(AddressTaken, match=KEPT.uuid):
        create(ctx, PROD, fixed_addresses={"prod": {"addresses": [f"{ONLY}/24"]}})


def test_verify_ledger_reports_a_duplicate_even_without_its_rows(db, ctx, monkeypatch, capsys):
    monkeypatch.setattr(ctl, "open_database", lambda _config: nullcontext(db))
    old = revived(ctx)
    assert duplicate_addresses.known(db) == duplicate_addresses.recomputed(db)
    fleet_setup.execute(db, "DELETE FROM shared_addresses")
    capsys.readouterr()

    assert app.run(["ctl", "verify-ledger", "--json"]) == 1

    [duplicate] = json.loads(capsys.readouterr().out)["duplicate_addresses"]
    assert (duplicate["network"], duplicate["address"]) == ("lan", ONLY)
    assert [instance["uuid"] for instance in duplicate["instances"]] == [KEPT.uuid, old.uuid]
    fleet_setup.delete(db, old.uuid)
    assert app.run(["ctl", "verify-ledger"]) == 0


def test_admin_hears_of_a_duplicate_and_no_tenant_does(db, ctx):
    def seen_by(namespace):
        client = client_for(ctx, lambda: Caller(namespace=namespace, key="test"))
        return [one for one in client.get("/attention").json()["conditions"] if one["kind"] == "duplicate_address"]

    revived(ctx)

    [duplicate] = seen_by("system")
    assert all(part in duplicate["sentence"] for part in (ONLY, "kept", "old"))
    assert "another address" in duplicate["next_step"]
    assert seen_by(fleet_setup.NAMESPACE) == []
    assert b"\nscheduler_duplicate_addresses 1.0\n" in b"".join(Gauges(db).exposition())


def test_fixed_address_that_an_earlier_release_took_from_the_floating_ones_is_a_duplicate(db, ctx):
    balancer = created(ctx, PROD)
    set_state(ctx, balancer, "running")
    update(ctx, balancer.uuid, floating_addresses={"prod": ["192.0.2.250"]})
    fleet_setup.execute(db, "DELETE FROM shared_addresses")
    created(ctx, PROD, fixed_addresses={"prod": {"addresses": ["192.0.2.250/24"]}})
    report(ctx, balancer, macs=())

    address_list.complete(db)

    assert [duplicate.address for duplicate in duplicate_addresses.known(db)] == ["192.0.2.250"]


def test_address_that_an_unfiltered_guest_reports_too_outlasts_its_holder(db, ctx):
    holder = created(ctx, PROD)
    unfiltered = created(ctx, PROD, fixed_addresses={"prod": {"addresses": ["192.0.2.50/24"]}})
    set_state(ctx, unfiltered, "running")
    update(ctx, unfiltered.uuid, filters={"prod": False})
    report(ctx, unfiltered, addresses=(ONLY,))

    remove(ctx, holder)

    assert refused(create(ctx, PROD)).code == "range_full"
    report(ctx, unfiltered, addresses=("192.0.2.50",))
    created(ctx, PROD)
