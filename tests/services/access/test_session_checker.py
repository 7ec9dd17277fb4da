import pytest

from fleet.ledger.records.access import providers
from fleet.model.errors import ProviderUnavailable, Unauthenticated
from fleet.services.access.identity_provider import ProviderClient
from fleet.services.access.session_checker import SessionChecker
from fleet.services.conditions import of_provider
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.ledger.grant_setup import BY, grant
from tests.support.services.key_site import SECRET
from tests.support.services.probed import probed
from tests.support.services.sign_in_site import let_pass, sign_in_site

DAY = 24 * 60


@pytest.fixture
def site(db):
    with sign_in_site(db) as made:
        grant(db, "shop", "owner", group="staff")
        made.provider.accounts["ann"] = {"groups": ["staff"]}
        made.secret = made.secret_of("ann")
        made.first_token = made.token(made.secret)
        yield made


def trouble(site):
    return [condition.sentence for condition in probed(site.db, of_provider.probe(site.db)).values()]


def test_person_in_good_standing_stays_until_the_session_is_idle_or_a_month_old(site):
    site.check_after(5)
    assert site.provider.paths.count("/token") == 1
    for _ in range(3):
        site.check_after(50)
        assert site.accepts(site.first_token)

    site.check_after(10 * 60)
    assert not site.accepts(site.first_token)

    secret = site.secret_of("ann")
    site.token(secret)
    execute(site.db, "UPDATE sessions SET created_at = created_at - :us", us=30 * DAY * 60_000_000)
    assert not site.accepts(site.token(secret))
    site.check_after(DAY + 1)
    assert rows(site.db, "SELECT id FROM sessions") == []


@pytest.mark.parametrize(("change", "reason"), [(None, "no longer accepts"), ({"groups": []}, "grant was removed")])
def test_person_who_was_disabled_or_has_left_the_group_is_out_for_good(site, change, reason):
    site.provider.accounts = {} if change is None else {"ann": change}

    site.check_after(11)

    site.provider.accounts["ann"] = {"groups": ["staff"]}
    site.check_after(11)
    assert not site.accepts(site.first_token)
    with pytest.raises(Unauthenticated, match=reason):
        site.token(site.secret)
    assert rows(site.db, "SELECT actor FROM events WHERE message = 'session ended'") == [{"actor": "sign-in"}]


def test_session_without_a_refresh_token_lasts_less_than_an_hour(site):
    site.provider.gives_refresh_tokens = False
    secret = site.secret_of("ann")
    token = site.token(secret)

    site.check_after(50)
    assert site.accepts(token)
    site.check_after(6)

    assert not site.accepts(token)
    with pytest.raises(Unauthenticated, match="does not renew it; sign in again"):
        site.token(secret)


@pytest.mark.parametrize("path", ["/keys", "/token", "/userinfo"])
def test_failing_provider_is_a_condition_and_suspends_people_until_it_is_back(site, path):
    site.provider.status_of[path] = 500

    site.check_after(11)
    assert site.accepts(site.first_token)
    assert f"{path} answered with HTTP 500" in trouble(site)[0]
    site.check_after(45)
    assert not site.accepts(site.first_token)
    with pytest.raises(ProviderUnavailable):
        site.token(site.secret)

    site.provider.status_of.clear()
    site.check_after(3)
    assert site.accepts(site.token(site.secret))
    assert trouble(site) == []


def test_wrong_client_secret_is_a_condition_but_a_strangers_wrong_code_is_not(site):
    for error, count in (("invalid_request", 0), ("invalid_client", 1)):
        site.provider.token_error = error
        with pytest.raises(ProviderUnavailable):
            site.secret_of("ann")
        site.check_after(0)
        assert len(trouble(site)) == count

    providers.remove(site.db, by=BY)
    site.check_after(0)
    assert trouble(site) == []


def test_two_processes_never_spend_one_refresh_token_twice(site, monkeypatch):
    refresh = ProviderClient.refresh
    site.token(site.secret_of("ann"))

    def refresh_while_another_process_checks(client, token):
        monkeypatch.setattr(ProviderClient, "refresh", refresh)
        tokens = refresh(client, token)
        site.check_after(0)
        return tokens

    monkeypatch.setattr(ProviderClient, "refresh", refresh_while_another_process_checks)
    site.check_after(11)

    assert site.provider.paths.count("/token") == 4
    site.check_after(50)
    assert site.accepts(site.first_token)


def test_sign_out_during_a_check_holds(site, monkeypatch):
    refresh = ProviderClient.refresh

    def refresh_after_sign_out(client, token):
        site.auth.sign_out(site.first_token, "127.0.0.1")
        return refresh(client, token)

    monkeypatch.setattr(ProviderClient, "refresh", refresh_after_sign_out)
    site.check_after(11)

    assert not site.accepts(site.first_token)
    assert rows(site.db, "SELECT refresh_token, check_at FROM sessions") == [{"refresh_token": None, "check_at": None}]


def test_new_auth_secret_ends_the_session(site):
    let_pass(site.db, 11)

    SessionChecker(site.db, SECRET.upper()).run_once()

    with pytest.raises(Unauthenticated, match="secrets were replaced"):
        site.token(site.secret)
