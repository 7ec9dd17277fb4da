import string

import pytest

from fleet.ledger.records.access import revocations, suspensions
from fleet.ledger.records.access.revocations import Kind
from fleet.model.errors import Unauthenticated
from fleet.services.access import revocation_file
from fleet.services.access.revocation_keeper import RevocationKeeper
from tests.support.databases.time_travel import ago
from tests.support.ledger.fleet_setup import rows
from tests.support.ledger.grant_setup import BY, grant
from tests.support.services.key_site import KeySite
from tests.support.services.sign_in_site import HERE, sign_in_site

BASE64 = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"


@pytest.fixture
def keys(db, tmp_path):
    return KeySite(db, tmp_path)


@pytest.fixture
def site(keys):
    with sign_in_site(keys.db) as made:
        yield made


def test_sign_out_ends_one_token_of_a_key_in_every_spelling(keys, site):
    key = keys.create("ci")
    ended, other = (site.auth.login("shop", key, HERE).token for _ in range(2))

    assert [site.auth.sign_out(ended, HERE) for _ in range(2)] == [True, False]

    assert (site.accepts(ended), site.accepts(other), keys.works(key)) == (False, True, True)
    for spelling in (ended + "=", ended[:-1] + BASE64[BASE64.index(ended[-1]) + 1]):
        with pytest.raises(Unauthenticated):
            site.auth.verify(spelling, HERE)
    assert rows(site.db, "SELECT actor FROM events WHERE message = 'signed out'") == [{"actor": "shop/ci"}]


def test_expired_token_can_still_end_its_consoles(keys, site):
    site.auth.clock = lambda: 1_000_000_000.0
    token = site.auth.login("shop", keys.create("ci"), HERE).token
    site.auth.clock = keys.authenticator.clock
    assert site.auth.key_is_valid(token)

    site.auth.sign_out(token, HERE)

    assert not site.auth.key_is_valid(token)


@pytest.mark.parametrize("way", ["restore", "restore without the host's file", "lost writes"])
def test_older_ledger_revives_no_token_and_no_session(keys, site, way):
    grant(site.db, "shop", "owner", subject="ann")
    secret = site.secret_of("ann")
    tokens = [site.token(secret), site.auth.login("system", keys.admin_key, HERE).token]
    backup = keys.back_up() | {"sessions": rows(site.db, "SELECT * FROM sessions")}
    for token in tokens:
        site.auth.sign_out(token, HERE)
    keys.keeper.merge()

    if way == "lost writes":
        keys.load(backup)
        keys.keeper.merge()
    else:
        if way != "restore":
            keys.record.unlink()
        keys.restore(backup)
        suspensions.confirm(site.db, by=BY)

    assert [site.accepts(token) for token in tokens] == [False, False]
    with pytest.raises(Unauthenticated):
        site.token(secret)
    assert site.accepts(keys.authenticator.login("system", keys.admin_key, HERE).token)


def test_old_sign_out_leaves_the_ledger_and_the_hosts_file(keys, site):
    old, recent = (site.auth.login("system", keys.admin_key, HERE).token for _ in range(2))
    with ago(site.db, 3 * 3600):
        site.auth.sign_out(old, HERE)
    site.auth.sign_out(recent, HERE)
    keys.keeper.merge()

    RevocationKeeper(site.db, keys.key_file, "c1").merge_if_due()

    for recorded in (revocations.read(site.db), revocation_file.read(keys.record).revocations):
        assert [row.kind for row in recorded].count(Kind.SIGN_OUT) == 1
    assert not site.accepts(recent)
