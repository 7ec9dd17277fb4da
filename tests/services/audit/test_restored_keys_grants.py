"""A restored backup lets nobody in whose grant or provider was removed since."""

import pytest

from fleet.ledger.records.access import grant_losses, grants, namespaces, people, providers, suspensions
from fleet.services.conditions import of_keys
from tests.support.ledger.grant_setup import ALICE, BY, ISSUER, grant, set_provider
from tests.support.services.key_site import KeySite

ENDINGS = {
    "delete": lambda db, granted: grant_losses.delete(db, granted.id, with_descendants=False, by=BY),
    "lower": lambda db, _: grant(db, "shop", "viewer", group="web"),
    "namespace": lambda db, _: namespaces.delete(db, "shop", by=BY),
}


@pytest.fixture
def site(db, tmp_path):
    site = KeySite(db, tmp_path)
    set_provider(db)
    return site


@pytest.mark.parametrize("way", ENDINGS)
def test_ended_grant_stays_ended_and_others_work(db, site, way):
    ended = grant(db, "shop", "owner", group="web")
    kept = grant(db, "lab", "viewer", group="web")
    backup = site.back_up()
    ENDINGS[way](db, ended)
    assert ended not in people.record(db, ALICE)
    site.keeper.merge()

    assert site.restore(backup).revoked_grants == ["web in shop"]

    assert people.record(db, ALICE) == [kept]


@pytest.mark.parametrize("end", [lambda db: providers.remove(db, by=BY), lambda db: set_provider(db, client_id="new")])
def test_removed_or_replaced_provider_stays_removed(db, site, end):
    backup = site.back_up()
    end(db)
    site.keeper.merge()

    assert site.restore(backup).revoked_issuers == [ISSUER]

    assert providers.get(db) is None


def test_without_a_record_grants_wait_for_the_admin(db, site):
    first = grant(db, "shop", "owner", group="web")
    grant(db, "lab", "viewer", group="web")
    site.record.unlink()

    assert site.restore(site.back_up()).suspended_grants == 2

    assert grants.of_session(db, first.id, providers.get(db).id, ALICE) is None
    assert [condition.sentence[:23] for condition in of_keys.probe(db).find()] == ["2 grants are suspended,"]
    repeated = grant(db, "lab", "viewer", group="web")
    assert people.record(db, ALICE) == [repeated]
    suspensions.confirm(db, by=BY)
    assert set(people.record(db, ALICE)) == {first, repeated}
