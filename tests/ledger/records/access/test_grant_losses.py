"""Which keys the end of a grant names, and deletes."""

from dataclasses import replace

import pytest

from fleet.ledger.records.access import grant_losses, grants, namespace_keys, people
from fleet.ledger.records.access.namespace_keys import KeySecret
from fleet.model.access.actor import Actor
from fleet.model.access.grant import Holder, HolderKind
from fleet.model.access.maker import UsedGrant
from fleet.model.access.rights import OWNER
from fleet.model.errors import Conflict
from fleet.services.access import grant_warnings
from tests.support.ledger.fleet_setup import rows
from tests.support.ledger.grant_setup import ALICE, BY, grant, set_provider

BOB = replace(ALICE, subject="1002", email="bob@example.org")


@pytest.fixture(autouse=True)
def _provider(db):
    set_provider(db)


def make_keys(db, person, *namespaces):
    held = {grant.namespace: grant.id for grant in people.record(db, person)}
    for namespace in namespaces:
        maker = UsedGrant(person, held[namespace])
        secret = KeySecret(f"hash of {person.subject} in {namespace}")
        assert namespace_keys.create_key(db, namespace, f"of-{person.subject}", secret, maker=maker, by=BY)


def named(losses):
    return [f"{key.namespace}/{key.name}" for key in grant_warnings.made_by_holders(losses).keys]


def stored(db):
    return sorted(f"{key['namespace']}/{key['name']}" for key in rows(db, "SELECT * FROM namespace_keys"))


def test_grants_are_named_with_the_admin_who_has_created_them(db):
    for name in ("admin", "successor"):
        namespace_keys.create_key(db, "system", name, KeySecret(f"hash of {name}"), maker=None, by=BY)
    of_alice = grant(db, "system", "owner", email=ALICE.email)
    people.record(db, ALICE)
    private = Holder(HolderKind.EMAIL, "private@example.net")
    grants.create(db, "system", private, OWNER, by=Actor(f"system/person:{ALICE.email}"))

    by_key = namespace_keys.delete_key(db, "system", "admin", by=BY)
    deleted = grant_losses.delete(db, of_alice.id, with_descendants=True, by=BY)

    assert by_key.grants[0].id == of_alice.id
    [warning] = grant_warnings.made_by_holders(deleted.losses).warnings(with_descendants=True)
    assert "the grants that it has created stay: private@example.net in system" in warning


def test_keys_are_named_with_the_grant_that_allowed_them_and_all_with_the_last(db):
    shop = grant(db, "shop", "owner", email=ALICE.email)
    lab = grant(db, "lab", "owner", subject=ALICE.subject)
    viewer = grant(db, "office", "viewer", subject=ALICE.subject)
    last = grant(db, "store", "viewer", subject=ALICE.subject)
    make_keys(db, ALICE, "shop", "lab")

    assert named(grant_losses.delete(db, shop.id, with_descendants=False, by=BY).losses) == ["shop/of-1001"]
    lowered = grant(db, "lab", "viewer", subject=ALICE.subject)
    assert named(grant_losses.of_change(db, lab, lowered)) == ["lab/of-1001"]
    for ended in (lowered, viewer):
        assert named(grant_losses.delete(db, ended.id, with_descendants=True, by=BY).losses) == []
    assert stored(db) == ["lab/of-1001", "shop/of-1001"]

    assert len(named(grant_losses.delete(db, last.id, with_descendants=True, by=BY).losses)) == 2
    assert stored(db) == []


def test_a_group_takes_only_the_keys_of_members_without_another_grant(db):
    group = grant(db, "shop", "owner", group="web")
    grant(db, "shop", "owner", subject=BOB.subject)
    make_keys(db, ALICE, "shop")
    make_keys(db, BOB, "shop")

    deleted = grant_losses.delete(db, group.id, with_descendants=True, by=BY)

    assert stored(db) == ["shop/of-1002"]
    kept = "bob@example.org keeps the role owner in shop, granted to the subject 1002"
    assert grant_warnings.of_deletion(group, deleted.losses) == [kept]


def test_an_unused_grant_to_an_address_takes_no_key_of_its_earlier_holder(db):
    earlier = grant(db, "shop", "owner", subject=ALICE.subject)
    make_keys(db, ALICE, "shop")
    grant_losses.delete(db, earlier.id, with_descendants=False, by=BY)
    unused = grant(db, "shop", "owner", email=ALICE.email)

    grant_losses.delete(db, unused.id, with_descendants=True, by=BY)

    assert stored(db) == ["shop/of-1001"]


def test_the_last_admin_key_keeps_the_whole_deletion_from_happening(db):
    admin = grant(db, "system", "owner", subject=ALICE.subject)
    make_keys(db, ALICE, "system")

    with pytest.raises(Conflict, match="last usable"):
        grant_losses.delete(db, admin.id, with_descendants=True, by=BY)

    assert (grants.listing(db, None, 9), stored(db)) == ([admin], ["system/of-1001"])
