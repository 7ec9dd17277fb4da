import base64
import hmac
import json
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from joserfc import jwt

from fleet.model.access.person import Person
from fleet.model.errors import ProviderUnavailable, Unauthenticated
from fleet.services.access import identity_provider
from fleet.services.access.identity_provider import Identity, Tokens, discover
from tests.support.api.certificates import write_pair
from tests.support.programs.oidc_provider import OidcProvider
from tests.support.services.mock_provider import Claims, MockProvider, rsa_key

VERIFIER = "v" * 48
ADDRESS = {"email": "ann@example.org", "email_verified": True}


@pytest.fixture
def mock() -> Iterator[MockProvider]:
    with MockProvider() as provider:
        yield provider


def sign_in(provider: MockProvider | OidcProvider) -> tuple[Tokens, Identity]:
    client = discover(provider.settings() if isinstance(provider, MockProvider) else provider.settings)
    url = client.authorization_url(state="a state", nonce="a nonce", code_verifier=VERIFIER)
    tokens = client.redeem(provider.authorize(url, "ann")["code"], VERIFIER)
    return tokens, client.identify(tokens, "a nonce")


def by_hand(header: Claims, claims: Claims, sign: Callable[[bytes], bytes]) -> str:
    def encoded(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encoded(json.dumps(part).encode()) for part in (header, claims))
    return (signed + b"." + encoded(sign(signed))).decode()


def test_request_has_pkce_and_the_offered_scopes(mock: MockProvider) -> None:
    url = discover(mock.settings()).authorization_url(state="s", nonce="n", code_verifier=VERIFIER)

    query = dict(parse_qsl(urlsplit(url).query))
    assert query["code_challenge_method"] == "S256"
    assert query["scope"] == "openid email offline_access"
    assert query["redirect_uri"] == "https://fleet.example.org/sign-in/"
    assert VERIFIER not in url


@pytest.mark.parametrize(
    ("forged", "reason"),
    [
        ({"iss": "https://other.example.org"}, "iss"),
        ({"aud": "another client"}, "aud"),
        ({"aud": ["fleet", "another client"], "azp": "another client"}, "azp"),
        ({"nonce": "another nonce"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"exp": 1_000_000_000}, "expired"),
        ({"exp": None}, "exp"),
        ({"iat": 1_000_000_000}, "too old"),
        ({"iat": 9_000_000_000}, "future"),
        ({"sub": "ann "}, "subject"),
        ({"sub": "line\nbreak"}, "subject"),
    ],
)
def test_token_with_a_wrong_claim_is_refused(mock: MockProvider, forged: Claims, reason: str) -> None:
    mock.accounts["ann"] = forged

    with pytest.raises(Unauthenticated, match=reason):
        sign_in(mock)


@pytest.mark.parametrize("forgery", ["other key", "unknown key", "none", "public key as secret", "client's secret"])
def test_token_with_a_wrong_signature_is_refused(mock: MockProvider, forgery: str) -> None:
    def symmetric(secret: bytes) -> Callable[[Claims], str]:
        header = {"alg": "HS256", "kid": "first"}
        return lambda claims: by_hand(header, claims, lambda text: hmac.digest(secret, text, "sha256"))

    forgeries: dict[str, Callable[[Claims], str]] = {
        "other key": lambda claims: jwt.encode({"alg": "RS256", "kid": "first"}, claims, rsa_key("second")),
        "unknown key": lambda claims: jwt.encode({"alg": "RS256", "kid": "second"}, claims, rsa_key("second")),
        "none": lambda claims: by_hand({"alg": "none", "kid": "first"}, claims, lambda _: b""),
        "public key as secret": symmetric(mock.key.as_pem(private=False)),
        "client's secret": symmetric(b"a secret"),
    }
    mock.sign = forgeries[forgery]

    with pytest.raises(Unauthenticated, match="ID token is not valid"):
        sign_in(mock)


@pytest.mark.parametrize(
    ("in_token", "in_user_info", "email", "groups"),
    [
        ({}, {}, None, ()),
        (ADDRESS | {"groups": ["b", "a", 7]}, {"groups": ["c"]}, "ann@example.org", ("a", "b")),
        ({}, ADDRESS | {"groups": "one"}, "ann@example.org", ("one",)),
        (ADDRESS | {"email_verified": False}, {}, None, ()),
        (ADDRESS | {"email_verified": "false"}, {}, None, ()),
        ({"email": "boss@example.org"}, {"email_verified": True}, None, ()),
    ],
)
def test_address_and_groups_come_from_the_token_or_from_user_info(
    mock: MockProvider, in_token: Claims, in_user_info: Claims, email: str | None, groups: tuple[str, ...]
) -> None:
    mock.accounts["ann"] = in_token
    mock.user_info = in_user_info

    assert sign_in(mock)[1].person == Person(issuer=mock.issuer, subject="ann", email=email, groups=groups)


def test_user_info_of_another_subject_is_refused(mock: MockProvider) -> None:
    mock.user_info = {"sub": "boss", "groups": ["admins"]}

    with pytest.raises(Unauthenticated, match="UserInfo"):
        sign_in(mock)


def test_refreshed_token_of_another_subject_is_refused(mock: MockProvider) -> None:
    tokens, identity = sign_in(mock)
    mock.accounts["ann"] = {"sub": "boss"}
    client = discover(mock.settings())

    with pytest.raises(Unauthenticated, match="sub"):
        client.identify_again(client.refresh(str(tokens.refresh_token)), identity.first_claims)


@pytest.mark.parametrize(
    ("metadata", "reason"),
    [
        ({"issuer": "https://other.example.org"}, "names another issuer: https://other.example.org"),
        ({"token_endpoint": "http://id.example.org/token"}, "no https:// address as its token_endpoint"),
        ({"jwks_uri": None}, "no https:// address as its jwks_uri"),
        ({"code_challenge_methods_supported": ["plain"]}, "PKCE"),
        ({"id_token_signing_alg_values_supported": ["HS256"]}, "no public key"),
        ({"code_challenge_methods_supported": 7}, "does not answer as an OpenID Connect provider"),
        ({"padding": "x" * 2_000_000}, "too large"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_provider_is_named(mock: MockProvider, metadata: dict[str, Any], reason: str) -> None:
    mock.metadata |= metadata

    with pytest.raises(ProviderUnavailable, match=reason):
        discover(mock.settings())


def test_provider_that_fails_redirects_hangs_or_is_down_is_named(
    mock: MockProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    for status in (302, 500):
        mock.status_of["/keys"] = status
        with pytest.raises(ProviderUnavailable, match=f"/keys answered with HTTP {status}"):
            discover(mock.settings())

    monkeypatch.setattr(identity_provider, "SILENCE_SECONDS_MAX", 0.05)
    mock.answering.clear()
    began = time.monotonic()
    with pytest.raises(ProviderUnavailable, match="cannot be reached: timed out"):
        discover(mock.settings())
    assert time.monotonic() - began < 5

    mock.stop()
    with pytest.raises(ProviderUnavailable, match="cannot be reached: Connection refused"):
        discover(mock.settings())
    with pytest.raises(ProviderUnavailable, match="not an https:// address"):
        discover(replace(mock.settings(), issuer="ftp://127.0.0.1"))


def test_certificate_of_the_provider_is_verified(tmp_path: Path) -> None:
    now = int(time.time())
    write_pair(tmp_path, now - 60, now + 3600)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")

    with MockProvider(tls) as mock:
        trusting = replace(mock.settings(), ca_certificate=(tmp_path / "cert.pem").read_text())
        assert discover(trusting).scopes
        for wrong in (mock.settings(), replace(trusting, issuer=mock.issuer.replace("127.0.0.1", "localhost"))):
            with pytest.raises(ProviderUnavailable, match="its certificate is not trusted"):
                discover(wrong)


@pytest.mark.system
def test_real_provider_changes_its_key_and_disables_a_person() -> None:
    with OidcProvider("http://127.0.0.1:13000", {"ann": ADDRESS | {"groups": ["web"]}}) as provider:
        tokens, identity = sign_in(provider)
        assert (identity.person.email, identity.person.groups) == ("ann@example.org", ("web",))

        provider.change_key()
        provider.set_account("ann", ADDRESS)
        client = discover(provider.settings)
        renewed = client.refresh(str(tokens.refresh_token))
        assert renewed.refresh_token != tokens.refresh_token
        assert client.identify_again(renewed, identity.first_claims) == replace(identity.person, groups=())

        with pytest.raises(ProviderUnavailable, match="invalid_client"):
            discover(replace(provider.settings, client_secret="wrong")).refresh(str(renewed.refresh_token))
        provider.disable("ann")
        with pytest.raises(Unauthenticated, match="invalid_grant"):
            client.refresh(str(renewed.refresh_token))
