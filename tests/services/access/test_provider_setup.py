"""Only a provider that answers is stored, and its secret goes to no other."""

import ssl
import time

import pytest

from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces, providers
from fleet.model.errors import ChangedMeanwhile, InvalidRequest
from fleet.services.access.provider_setup import set_provider
from tests.support.api.certificates import write_pair
from tests.support.api.scripted_api import dead_host
from tests.support.ledger.grant_setup import BY, grant
from tests.support.services.mock_provider import MockProvider

SECRET = "sesame-of-the-client"


@pytest.fixture
def provider(db):
    namespaces.ensure(db, "system")
    with MockProvider() as mock:
        change(db, issuer=mock.issuer, client_id="fleet", client_secret=SECRET, url="https://fleet.example.org")
        yield mock


def change(db, expected=None, **changes):
    return set_provider(db, changes, expected or {}, by=BY)


@pytest.fixture
def dead():
    with dead_host() as url:
        yield url


def test_a_refused_provider_changes_nothing(db, provider, dead):
    stored = providers.get(db)
    refused = {
        "cannot be reached": {"issuer": dead, "client_id": "fleet"},
        "issuer: .*issuer": {"issuer": f"{provider.issuer}/", "client_id": "fleet"},
        "issuer: must start with https": {"issuer": "http://login.invalid", "client_id": "fleet"},
        "url: must start with https": {"url": "http://fleet.invalid"},
        "ca_certificate: holds no certificate": {"ca_certificate": "text"},
        "client_id: is missing": {"issuer": dead},
    }

    for message, changes in refused.items():
        with pytest.raises(InvalidRequest, match=message):
            change(db, **changes)

    assert providers.get(db) == stored


def test_only_a_clear_refusal_of_the_client_prevents_a_change(db, provider):
    provider.token_error = "invalid_client"
    with pytest.raises(InvalidRequest, match="client_secret: the provider refuses the client fleet"):
        change(db, client_secret="wrong")
    assert providers.get(db).settings.client_secret == SECRET

    provider.token_error = "unauthorized_client"
    change(db, client_secret="second")
    provider.status_of["/token"] = 500
    assert change(db, client_secret="third").provider.settings.client_secret == "third"


def test_untrusted_certificate_points_to_the_setting_of_the_ca(db, tmp_path):
    now = int(time.time())
    write_pair(tmp_path, now - 60, now + 3600)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")

    with MockProvider(tls) as mock, pytest.raises(InvalidRequest, match=r"ca_certificate: .* not trusted"):
        change(db, issuer=mock.issuer, client_id="fleet", url="https://fleet.example.org")


def test_only_the_same_client_keeps_the_secret(db, provider):
    assert change(db, scopes=("email",)).provider.settings.client_secret == SECRET
    assert change(db, client_id="another").provider.settings.client_secret is None
    change(db, client_secret=SECRET)
    grant(db, "shop", "viewer", group="web")

    with MockProvider() as other:
        replaced = change(db, issuer=other.issuer, client_id="another")

    assert (replaced.provider.settings.client_secret, replaced.provider.settings.scopes) == (None, None)
    assert f"of {provider.issuer} will be inactive" in replaced.warnings[1]
    assert "in force again" in change(db, issuer=provider.issuer, client_id="fleet").warnings[1]


def test_neither_an_event_nor_a_refusal_has_the_secret(db, provider):
    change(db, {"client_secret": SECRET}, client_secret=SECRET)
    with pytest.raises(ChangedMeanwhile) as refusal:
        change(db, {"client_secret": "a guess"}, client_secret="a guess")
    change(db, client_secret=f"new {SECRET}")

    logged = events.listing(db, "cluster", "cluster")
    assert sorted(event.payload.get("changed", []) for event in logged) == [[], ["client_secret"]]
    assert SECRET not in repr((logged, vars(refusal.value), providers.get(db)))
