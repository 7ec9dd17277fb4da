"""Whom a grant lets in, and for how long."""

from dataclasses import replace

import pytest

from fleet.ledger.records import events
from fleet.ledger.records.access import grants, people, providers
from fleet.model.errors import ChangedMeanwhile, Conflict
from tests.support.ledger.grant_setup import ALICE, BY, SETTINGS, grant, set_provider

OTHER_ISSUER = "https://other.example.org"


def held(db, person):
    return sorted((one.namespace, one.rights.role) for one in people.record(db, person))


def test_a_grant_needs_a_provider(db):
    with pytest.raises(Conflict, match="needs an identity provider"):
        grant(db, "shop", "viewer", group="web")


def test_only_the_named_subject_address_and_group_get_in(db):
    set_provider(db)
    grant(db, "by-subject", "owner", subject="1001")
    grant(db, "by-address", "viewer", email="kim@example.org")
    grant(db, "by-group", "operator", group="web")
    lookalikes = [
        replace(ALICE, subject="2", groups=("web ", "Web", "1001", "kim@example.org")),
        replace(ALICE, subject="kim@example.org", email=None, groups=()),
        replace(ALICE, subject="web", email="\N{KELVIN SIGN}im@example.org", groups=()),
        replace(ALICE, subject="3", email="kim@example.org ", groups=()),
        replace(ALICE, issuer=OTHER_ISSUER, email="kim@example.org"),
    ]

    assert [held(db, person) for person in lookalikes] == [[]] * len(lookalikes)
    kim = replace(ALICE, email="Kim@Example.org")
    assert held(db, kim) == [("by-address", "viewer"), ("by-group", "operator"), ("by-subject", "owner")]


def test_a_grant_to_an_address_stays_with_the_first_subject(db):
    set_provider(db)
    grant(db, "shop", "owner", email=ALICE.email)
    people.record(db, ALICE)
    successor = replace(ALICE, subject="2002")

    grant(db, "shop", "viewer", email=ALICE.email)

    assert held(db, successor) == []
    assert held(db, replace(ALICE, email="renamed@example.org")) == [("shop", "viewer")]


def test_a_new_grant_to_an_address_does_not_go_to_its_earlier_holder(db):
    set_provider(db)
    people.record(db, ALICE)

    grant(db, "shop", "owner", email=ALICE.email)

    assert grants.of_person(db, ALICE) == []
    assert held(db, replace(ALICE, subject="2002")) == [("shop", "owner")]


def test_a_repeat_changes_nothing_and_other_rights_end_the_sessions(db):
    provider = set_provider(db)
    first = grant(db, "shop", "operator", group="web")

    assert grant(db, "shop", "operator", group="web") == first
    assert grants.of_session(db, first.id, provider.id, ALICE) == first
    assert grants.of_session(db, first.id, provider.id, replace(ALICE, groups=())) is None
    lowered = grant(db, "shop", "operator", "role=web", group="web")

    assert grants.of_session(db, first.id, provider.id, ALICE) is None
    assert grants.listing(db, None, 10) == [lowered]
    logged = [(event.message, event.payload["by"]) for event in events.listing(db, "namespace", "shop")]
    assert sorted(logged) == [("grant changed", BY), ("grant created", BY)]


@pytest.mark.parametrize(
    ("change", "ends"),
    [
        ({"client_secret": "another", "scopes": ("openid",), "url": "https://new.example.org"}, False),
        ({"client_id": "another"}, True),
        ({"groups_claim": "roles"}, True),
        ({"issuer": OTHER_ISSUER}, True),
    ],
)
def test_sessions_end_when_the_provider_is_replaced(db, change, ends):
    provider = set_provider(db)
    granted = grant(db, "shop", "viewer", group="web")

    assert set_provider(db, **change).settings == replace(SETTINGS, **change)

    assert (grants.of_session(db, granted.id, provider.id, ALICE) is None) == ends


def test_grants_wait_for_their_issuer_but_its_sessions_stay_ended(db):
    provider = set_provider(db)
    granted = grant(db, "shop", "viewer", group="web")

    set_provider(db, issuer=OTHER_ISSUER)
    assert held(db, replace(ALICE, issuer=OTHER_ISSUER)) == held(db, ALICE) == []
    assert [one.state for one in grants.listing(db, "shop", 10)] == ["inactive"]
    providers.remove(db, by=BY)
    set_provider(db)

    assert held(db, ALICE) == [("shop", "viewer")]
    assert grants.of_session(db, granted.id, provider.id, ALICE) is None


def test_settings_that_were_derived_from_a_removed_provider_are_refused(db):
    seen = set_provider(db)
    providers.remove(db, by=BY)

    with pytest.raises(ChangedMeanwhile):
        providers.store(db, replace(SETTINGS, scopes=("openid",)), seen, by=BY)

    assert providers.get(db) is None


@pytest.mark.parametrize("namespace", [None, "shop"])
def test_pages_have_each_grant_once(db, namespace):
    set_provider(db)
    made = [grant(db, name, "viewer", group=group) for name in ("shop", "lab") for group in "abc"]

    first = grants.listing(db, namespace, 2)
    rest = grants.listing(db, namespace, 9, (first[-1].namespace, first[-1].id))

    wanted = [one for one in made if namespace in {None, one.namespace}]
    assert first + rest == sorted(wanted, key=lambda one: (one.namespace, one.id))


def test_only_the_latest_strangers_are_kept(db, monkeypatch):
    monkeypatch.setattr(people, "STRANGERS_MAX", 2)
    set_provider(db)
    grant(db, "shop", "viewer", group="web")
    people.record(db, ALICE)
    people.record(db, replace(ALICE, groups=()))

    for number in range(5):
        people.record(db, replace(ALICE, subject=f"stranger-{number}", groups=()))

    subjects = [known.person.subject for known in people.listing(db, 10)]
    assert (subjects[0], len(subjects)) == (ALICE.subject, 3)
