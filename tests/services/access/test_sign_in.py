import json
from dataclasses import asdict

import pytest

from fleet.ledger.records.access import grants, namespace_keys, sign_outs
from fleet.ledger.records.access.namespace_keys import KeySecret
from fleet.model.access.grant import Holder, HolderKind
from fleet.model.access.rights import Rights
from fleet.model.errors import Conflict, Forbidden, InvalidRequest, Unauthenticated
from fleet.services.access.sessions import challenge_of
from tests.support.databases.time_travel import ago
from tests.support.ledger.fleet_setup import rows
from tests.support.ledger.grant_setup import BY, grant, set_provider
from tests.support.services.sign_in_site import HERE, let_pass, sign_in_site


@pytest.fixture
def site(db):
    with sign_in_site(db) as made:
        grant(db, "shop", "operator", "role=web", subject="ann")
        yield made


def entries(db, message):
    stored = rows(db, "SELECT payload FROM events WHERE message = :message ORDER BY id", message=message)
    return [json.loads(row["payload"]) for row in stored]


def test_person_gets_the_rights_of_the_grant_and_the_ledger_no_usable_secret(site):
    site.provider.accounts["ann"] = {"email": "ann@example.org", "email_verified": True}

    secret = site.secret_of("ann")

    caller = site.auth.verify(site.token(secret), HERE)
    assert (caller.by, caller.rights) == ("shop/person:ann@example.org", Rights.parse("operator", "role=web"))
    [entry] = entries(site.db, "signed in")
    assert (entry["by"], entry["subject"], entry["address"]) == (caller.by, "ann", HERE)
    stored = str(rows(site.db, "SELECT * FROM sessions"))
    assert [text for text in (*secret.split("."), *site.provider.refresh_tokens) if text in stored] == []


def test_state_works_only_with_its_own_flow_once_and_for_ten_minutes(site):
    own = site.visit_provider("ann")
    other = site.visit_provider("ann")
    with ago(site.db, 601):
        old = site.visit_provider("ann")

    for flow in (other["sealed_flow"], own["sealed_flow"][:-8] + "AAAAAAA=", "\N{SNOWMAN}"):
        with pytest.raises(Unauthenticated, match="not begun in this browser"):
            site.finish(own | {"sealed_flow": flow})
    with pytest.raises(Unauthenticated, match="expired"):
        site.finish(old)
    assert site.finish(own).secret
    with pytest.raises(Unauthenticated, match="used before"):
        site.finish(own | {"code": other["code"]})


def test_code_of_another_sign_in_is_refused_and_audited(site):
    own = site.visit_provider("ann")
    stolen = site.visit_provider("ann")

    with pytest.raises(Unauthenticated, match="nonce"):
        site.finish(own | {"code": stolen["code"]})

    assert [entry["by"] for entry in entries(site.db, "sign-in refused")] == [f"address:{HERE}"]


def test_person_without_a_grant_learns_what_to_tell_the_admin(site):
    grant(site.db, "shop", "owner", email="boss@example.org")
    site.provider.accounts["eve"] = {"email": "boss@example.org", "email_verified": False, "groups": ["guests"]}

    with pytest.raises(Forbidden, match=r"your subject is eve; .* verified no address; your groups are guests"):
        site.secret_of("eve")

    assert [(entry["by"], entry["reason"]) for entry in entries(site.db, "sign-in refused")] == [
        ("person:eve", "no grant")
    ]
    assert rows(site.db, "SELECT 1 FROM sessions WHERE secret_digest IS NOT NULL OR refresh_token IS NOT NULL") == []


def test_terminal_needs_both_its_verifier_and_the_browsers_code_within_ten_minutes(site):
    finished = site.finish(site.visit_provider("ann", challenge_of("verifier")))
    code = finished.terminal_code

    assert finished.secret is None
    for half in ("verifier", "verifier.", f".{code}", f"{challenge_of('verifier')}.{code}"):
        with pytest.raises(Unauthenticated):
            site.token(half)
    assert site.auth.failures.token_failed.call_count == 4
    assert site.auth.session(f"verifier.{code}", HERE).session.person.subject == "ann"
    let_pass(site.db, 11)
    with pytest.raises(Unauthenticated, match="expired"):
        site.token(f"verifier.{code}")


def test_person_chooses_among_the_own_grants_only(site):
    grant(site.db, "lab", "viewer", subject="ann")
    foreign = grant(site.db, "system", "owner", subject="boss")
    secret = site.secret_of("ann")

    assert site.auth.verify(site.token(secret, "lab"), HERE).namespace == "lab"
    with pytest.raises(InvalidRequest, match="lab, shop"):
        site.token(secret)
    with pytest.raises(Forbidden, match="only for: lab, shop"):
        site.token(secret, "system")
    with pytest.raises(Unauthenticated):
        site.auth.session_token(secret, HERE, foreign.id, None)


def test_removed_grant_ends_its_tokens_and_a_new_one_revives_nothing(site):
    removed = grant(site.db, "lab", "owner", subject="ann")
    secret = site.secret_of("ann")
    of_lab = site.token(secret, "lab")
    of_shop = site.token(secret, "shop")

    site.db.unit(lambda conn: grants.delete(conn, removed, by=BY))
    grant(site.db, "lab", "owner", subject="ann")

    assert (site.accepts(of_lab), site.accepts(of_shop)) == (False, True)
    with pytest.raises(Forbidden):
        site.token(secret, "lab")
    assert site.accepts(site.token(site.secret_of("ann"), "lab"))


def test_other_provider_ends_sessions_and_flows(site):
    secret = site.secret_of("ann")
    token = site.token(secret)
    pending = site.visit_provider("ann")

    set_provider(site.db, **asdict(site.provider.settings()) | {"groups_claim": "roles"})

    assert not site.accepts(token)
    with pytest.raises(Unauthenticated, match="changed the identity provider"):
        site.token(secret)
    with pytest.raises(Unauthenticated, match="expired"):
        site.finish(pending)


def test_sign_out_ends_all_tokens_of_that_session_only(site):
    secret = site.secret_of("ann")
    tokens = [site.token(secret), site.token(secret), site.token(site.secret_of("ann"))]

    assert site.auth.sign_out(tokens[0], HERE)
    assert not site.auth.sign_out_session(secret, HERE)

    assert [site.accepts(token) for token in tokens] == [False, False, True]
    with pytest.raises(Unauthenticated, match="you have signed out"):
        site.token(secret)
    assert [entry["by"] for entry in entries(site.db, "signed out")] == ["shop/person:ann"]


def test_request_that_a_sign_out_by_the_admin_overtakes_makes_no_key(site):
    caller = site.auth.verify(site.token(site.secret_of("ann")), HERE)

    sign_outs.sign_out(site.db, Holder(HolderKind.SUBJECT, "ann"), with_descendants=True, by=BY)

    with pytest.raises(Unauthenticated, match="has just ended"):
        namespace_keys.create_key(site.db, "shop", "late", KeySecret("hash"), maker=caller.maker, by=caller.by)
    assert site.accepts(site.token(site.secret_of("ann")))


def test_address_of_two_people_signs_nobody_out(site):
    grant(site.db, "shop", "viewer", subject="kim")
    site.provider.accounts = {name: {"email": "it@example.org", "email_verified": True} for name in ("ann", "kim")}
    tokens = [site.token(site.secret_of(name)) for name in ("ann", "kim")]

    with pytest.raises(Conflict, match="by its subject: ann, kim"):
        sign_outs.sign_out(site.db, Holder(HolderKind.EMAIL, "it@example.org"), with_descendants=False, by=BY)

    assert all(map(site.accepts, tokens))
