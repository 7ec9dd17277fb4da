"""Deleting a key finds each secret that its holder may know. The callers log in with real keys."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import descendants, lineages, namespace_keys
from fleet.model.access.descendants import Descendants
from fleet.model.access.person import Person
from fleet.model.access.rights import VIEWER, Rights, Role, TagLimit
from fleet.model.errors import Conflict, Unauthenticated
from fleet.services.access.admin_key import ensure_admin_key
from fleet.services.access.caller import Caller
from fleet.services.access.key_ring import KeyRing
from fleet.services.inventory import node_tokens
from tests.support.databases import time_travel
from tests.support.databases.row_locks import Other
from tests.support.ledger import grant_setup
from tests.support.ledger.fleet_setup import events_of, register
from tests.support.services.key_site import SECRET, KeySite

FILE_KEY = "admin-file.c1"
CHOSEN = "a chosen secret of enough length"


class Holder:
    def __init__(self, site: KeySite, namespace: str, secret: str) -> None:
        self.site = site
        self.secret = secret
        token = site.authenticator.login(namespace, secret, "127.0.0.1").token
        self.caller = site.authenticator.verify(token, "127.0.0.1")

    @property
    def works(self) -> bool:
        return self.site.works(self.secret, self.caller.namespace)

    def ring(self, namespace: str = "", db: Database | None = None) -> KeyRing:
        return KeyRing(db or self.site.db, self.caller, namespace or self.caller.namespace, SECRET)

    def makes(self, name: str, namespace: str = "", seconds: int | None = None) -> "Holder":
        view, secret = self.ring(namespace).create(name, seconds, None)
        return Holder(self.site, view.namespace, secret)

    def rotates(self, name: str, grace_seconds: int = 0) -> "Holder":
        view, secret = self.ring().rotate(name, None, grace_seconds, None, same_lifetime=True)
        return Holder(self.site, view.namespace, secret)

    def made_by(self, name: str, namespace: str = "") -> list[str]:
        return names(self.ring(namespace, self.site.db.for_dry_run()).delete(name))


def names(made: Descendants) -> list[str]:
    return [f"{key.namespace}/{key.name}" for key in made.keys]


@pytest.fixture
def site(db: Database, tmp_path: Path) -> KeySite:
    return KeySite(db, tmp_path)


@pytest.fixture
def root(site: KeySite) -> Holder:
    return Holder(site, "system", site.admin_key)


def test_delete_names_descendants_and_ends_them_only_on_request(site: KeySite, root: Holder) -> None:
    bob = root.makes("bob")
    deploy = bob.makes("deploy", "shop")
    nightly = deploy.makes("nightly")
    other = root.makes("other", "shop")

    assert names(root.ring("shop").delete("deploy")) == ["shop/nightly"]
    assert nightly.works
    assert names(root.ring().delete("bob", with_descendants=True)) == ["shop/nightly"]

    assert (bob.works, nightly.works, other.works) == (False, False, True)
    last = events_of(site.db, "key deleted")[-1]
    assert last["object_id"] == "shop"
    assert json.loads(last["payload"]) == {"key": "nightly", "ancestor": "system/bob", "by": f"system/{FILE_KEY}"}


def test_key_with_the_name_of_a_deleted_one_has_not_made_its_keys(root: Holder) -> None:
    root.makes("bob").makes("job", "shop")
    assert [(key.made_by, key.maker_deleted) for key in root.ring("shop").listing(9, "")] == [("system/bob", False)]
    root.ring().delete("bob")

    root.makes("bob")

    assert root.made_by("bob") == []
    assert [(key.made_by, key.maker_deleted) for key in root.ring("shop").listing(9, "")] == [("system/bob", True)]


def test_chain_outlasts_a_maker_that_has_expired_and_is_removed(site: KeySite, root: Holder) -> None:
    middle = root.makes("bob").makes("middle")
    middle.makes("last")
    middle.ring().rotate("middle", 60, 0, None, same_lifetime=False)

    with time_travel.ago(site.db, -120):
        assert root.made_by("middle") == ["system/last"]
        assert site.db.unit(lambda conn: namespace_keys.forget_expired_keys(conn, {"age_us": 0, "batch": 9})) == 1
        assert root.made_by("bob") == ["system/last"]


def test_whoever_gives_a_key_a_secret_is_its_maker(root: Holder) -> None:
    ann = root.makes("ann")
    bob = root.makes("bob")
    ann.makes("rotated").makes("earlier")
    ann.makes("replaced")

    bob.rotates("rotated").makes("later")
    bob.ring().rotate_to_chosen("replaced", CHOSEN)
    bob.ring().create_chosen("chosen", CHOSEN.upper())

    assert root.made_by("ann") == ["system/earlier"]
    assert root.made_by("bob") == ["system/chosen", "system/later", "system/replaced", "system/rotated"]
    assert root.made_by("rotated") == ["system/earlier", "system/later"]


def test_keys_cannot_shed_their_maker_by_rotating_themselves_or_each_other(root: Holder) -> None:
    first = root.makes("bob").makes("first").rotates("first")
    assert [key.made_by for key in root.ring().listing(9, "") if key.name == "first"] == ["system/bob"]

    first.makes("second").rotates("first").rotates("second")

    assert root.made_by("bob") == ["system/first", "system/second"]
    assert root.made_by("first") == ["system/second"]


def test_former_secret_belongs_to_its_maker_during_the_grace_period(site: KeySite, root: Holder) -> None:
    former = root.makes("bob").makes("job")
    current = root.rotates("job", 600)
    by_former = former.makes("by-former")
    by_current = current.makes("by-current")
    backup = site.back_up()

    made = root.ring().delete("bob", with_descendants=True)

    assert [(key.name, key.former_only) for key in made.keys] == [("by-former", False), ("job", True)]
    assert [key.works for key in (former, by_former, current, by_current)] == [False, False, True, True]
    site.keeper.merge()
    site.restore(backup)
    assert [key.works for key in (former, by_former, current, by_current)] == [False, False, True, True]


def test_replaced_key_of_a_host_keeps_its_descendants(site: KeySite, root: Holder) -> None:
    ann = root.makes("ann")
    site.key_file.unlink()

    ensure_admin_key(site.db, site.key_file, "c1")

    assert ann.made_by(FILE_KEY) == ["system/ann"]


def test_node_token_is_named_and_keeps_working(site: KeySite, root: Holder) -> None:
    job = root.makes("bob").makes("job")
    tokens = {}
    for node in ("kept", "renewed", "revoked"):
        register(site.db, node)
        _, tokens[node] = node_tokens.create(site.db, job.caller, node, None, secret=SECRET)
    node_tokens.create(site.db, root.caller, "renewed", None, secret=SECRET)
    node_tokens.revoke(site.db, root.caller, "revoked")

    made = root.ring().delete("bob", with_descendants=True)

    assert made.nodes == ("kept",)
    assert "keep working: kept; to renew them" in made.warnings(with_descendants=True)[-1]
    assert site.authenticator.verify(tokens["kept"], "127.0.0.1").node == "kept"
    with pytest.raises(Unauthenticated):
        node_tokens.create(site.db, job.caller, "kept", None, secret=SECRET)


def ring_of_person(site: KeySite, person: Person) -> KeyRing:
    grant_setup.set_provider(site.db)
    grant = grant_setup.grant(site.db, "system", "owner", subject=person.subject)
    return KeyRing(site.db, Caller(namespace="system", person=person, grant_id=grant.id), "shop", SECRET)


def test_person_whose_role_has_just_been_lowered_makes_no_key(site: KeySite) -> None:
    ring = ring_of_person(site, grant_setup.ALICE)

    grant_setup.grant(site.db, "system", "viewer", subject=grant_setup.ALICE.subject)

    with pytest.raises(Unauthenticated):
        ring.create("late", None, None)


def test_person_is_the_issuer_and_the_subject(site: KeySite, root: Holder) -> None:
    ann = grant_setup.ALICE
    ring = ring_of_person(site, ann)
    Holder(site, "shop", ring.create("deploy", None, None)[1]).makes("nightly")
    root.makes("other", "shop")

    def made_by(person: Person, scope: str | None = None) -> list[str]:
        person_id = lineages.person_id(person)
        return names(site.db.unit(lambda conn: descendants.find(conn, person_id, scope, actor="")))

    assert made_by(replace(ann, email="new@example.org")) == ["shop/deploy", "shop/nightly"]
    assert made_by(replace(ann, subject="2")) == made_by(replace(ann, issuer="https://other.example")) == []
    assert made_by(ann, "lab") == []


def test_last_admin_key_stays_also_among_descendants(site: KeySite, root: Holder) -> None:
    ann = root.makes("ann")
    job = ann.makes("job", "shop")
    ring_of_person(site, grant_setup.ALICE)
    lesser = {"viewer": VIEWER, "operator": Rights(Role.OPERATOR), "tagged": Rights(Role.OPERATOR, TagLimit("web"))}
    for name, rights in lesser.items():
        site.ring_of("system").create(name, None, None, rights=rights)

    with pytest.raises(Conflict, match="key ann is the last usable one of namespace system; leave out the descendants"):
        ann.ring().delete(FILE_KEY, with_descendants=True)

    assert (root.works, ann.works, job.works) == (True, True, True)
    assert events_of(site.db, "key deleted") == []
    ann.ring().delete(FILE_KEY)
    with pytest.raises(Conflict, match="key ann is the last usable one of namespace system; create another"):
        ann.ring().delete("ann")


def test_request_of_a_key_that_has_just_ended_makes_no_secret(root: Holder) -> None:
    recreated = root.makes("bob")
    root.ring().delete("bob")
    root.makes("bob")
    rotated = root.makes("ann")
    root.rotates("ann")

    for stale in (recreated, rotated):
        with pytest.raises(Unauthenticated):
            stale.makes("late")
        with pytest.raises(Unauthenticated):
            stale.rotates("bob")


def test_length_of_a_chain_counts_only_existing_keys(root: Holder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lineages, "ANCESTORS_MAX", 2)
    second = root.makes("first").makes("second")

    with pytest.raises(Conflict, match="ends a chain of 2 keys"):
        second.makes("third")

    root.ring().delete("first")
    assert second.makes("third").works


def pause_after(
    monkeypatch: pytest.MonkeyPatch, module: object, name: str, db: Database, url: str, work
) -> list[Other]:
    """After the first call of that function, run `work` beside its transaction until it waits or ends."""
    function = getattr(module, name)
    started = []

    def pausing(*arguments, **options):
        monkeypatch.setattr(module, name, function)
        result = function(*arguments, **options)
        started.append(Other(url, work))
        started[0].stands(db)
        return result

    monkeypatch.setattr(module, name, pausing)
    return started


class TestRaces:
    @pytest.fixture
    def site(self, maria: Database, tmp_path: Path) -> KeySite:
        return KeySite(maria, tmp_path)

    @pytest.fixture
    def url(self, maria: Database) -> str:
        return maria.url.render_as_string(hide_password=False)

    def test_delete_finds_a_key_that_is_being_made(self, site, root, url, monkeypatch) -> None:
        deploy = root.makes("bob").makes("deploy", "shop")

        def delete(db: Database) -> Descendants:
            return root.ring(db=db).delete("bob", with_descendants=True)

        others = pause_after(monkeypatch, lineages, "of_new_secret", site.db, url, delete)
        _, late = deploy.ring().create("late", None, None)

        assert names(others[0].result()) == ["shop/deploy", "shop/late"]
        assert not site.works(late)

    def test_no_key_is_made_once_the_delete_has_searched(self, site, root, url, monkeypatch) -> None:
        deploy = root.makes("bob").makes("deploy", "shop")

        def create(db: Database) -> None:
            deploy.ring(db=db).create("late", None, None)

        others = pause_after(monkeypatch, descendants, "find", site.db, url, create)
        root.ring().delete("bob", with_descendants=True)

        with pytest.raises(Unauthenticated):
            others[0].result()

    def test_two_deletes_leave_an_admin_key(self, site, root, url, monkeypatch) -> None:
        ann = root.makes("ann")

        def delete(db: Database) -> None:
            ann.ring(db=db).delete(FILE_KEY)

        others = pause_after(monkeypatch, descendants, "find", site.db, url, delete)
        root.ring().delete("ann")

        with pytest.raises(Conflict, match="last usable one"):
            others[0].result()
