"""Talks to the OpenID Connect provider, through Authlib. Every call blocks, and no message quotes a token.

Each sign-in and each check of a session starts with `discover`. No key of the provider is therefore cached: a new one
counts at once, and a withdrawn one no longer does.
"""

import logging
import secrets
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import requests
import urllib3
from authlib.common.errors import AuthlibBaseError
from authlib.common.security import is_secure_transport
from authlib.integrations.base_client import (
    BaseApp,
    FrameworkIntegration,
    InvalidIDTokenError,
    InvalidUserInfoError,
    MismatchingIssuerError,
    OAuth2Mixin,
    OpenIDMixin,
)
from authlib.integrations.requests_client import OAuth2Session
from authlib.oidc.discovery import get_well_known_url
from joserfc.errors import JoseError
from requests.adapters import HTTPAdapter

from fleet.model.access.person import Person
from fleet.model.access.provider import Provider
from fleet.model.errors import ProviderRefusesClient, ProviderUnavailable, Unauthenticated

SILENCE_SECONDS_MAX: Final = 5.0
ANSWER_SECONDS_MAX: Final = 10.0
ANSWER_BYTES_MAX: Final = 1024 * 1024
CLOCK_SKEW_SECONDS: Final = 120
ID_TOKEN_AGE_SECONDS_MAX: Final = 600
NAME_CHARACTERS_MAX: Final = 255
GROUPS_MAX: Final = 1000
QUOTE_CHARACTERS_MAX: Final = 200
UNTRUSTED: Final = "its certificate is not trusted"
OFFLINE_SCOPE: Final = "offline_access"
USEFUL_SCOPES: Final = ("email", "profile", "groups", OFFLINE_SCOPE)
# With a symmetric algorithm, the published key would suffice to forge a token.
ALGORITHMS: Final = (
    "RS256",
    "RS384",
    "RS512",
    "PS256",
    "PS384",
    "PS512",
    "ES256",
    "ES384",
    "ES512",
    "EdDSA",
    "Ed25519",
)
_REQUIRED_ENDPOINTS: Final = ("authorization_endpoint", "token_endpoint", "jwks_uri")
_OPTIONAL_ENDPOINTS: Final = ("userinfo_endpoint",)
_REFUSALS_OF_A_PERSON: Final = frozenset({"invalid_grant", "access_denied", "login_required", "token_inactive"})

logging.getLogger("authlib").setLevel(logging.INFO)  # at the level DEBUG, it logs the code verifier


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Tokens:
    """The answer of the token endpoint. Nothing in it is verified yet."""

    answer: Mapping[str, Any]

    @property
    def refresh_token(self) -> str | None:
        token = self.answer.get("refresh_token")
        return token if isinstance(token, str) and token else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    person: Person
    first_claims: Mapping[str, Any]  # what each later ID token of this sign-in must repeat


def discover(provider: Provider) -> "ProviderClient":
    """Read the provider's metadata. Raise ProviderUnavailable if it cannot be reached, or cannot be used."""
    if not is_secure_transport(provider.issuer):
        raise ProviderUnavailable(f"the issuer {provider.issuer} is not an https:// address")
    try:
        authorities = ssl.create_default_context(cadata=provider.ca_certificate)
    except (ssl.SSLError, TypeError, ValueError):
        raise ProviderUnavailable("the provider's CA certificate is not in the PEM format") from None
    app = _App(
        FrameworkIntegration("fleet"),
        client_id=provider.client_id,
        client_secret=provider.client_secret,
        server_metadata_url=get_well_known_url(provider.issuer, external=True),
        issuer=provider.issuer,
        client_kwargs={"code_challenge_method": "S256", "default_timeout": SILENCE_SECONDS_MAX},
        user_agent="fleet",
    )
    app.client_cls = partial(_Session, authorities)
    with _translated_errors(provider):
        metadata = app.load_server_metadata()
        for name in (*_REQUIRED_ENDPOINTS, *filter(metadata.get, _OPTIONAL_ENDPOINTS)):
            if not is_secure_transport(str(metadata.get(name))):
                raise ProviderUnavailable(f"the provider {provider.issuer} names no https:// address as its {name}")
        if "S256" not in (metadata.get("code_challenge_methods_supported") or ["S256"]):
            raise ProviderUnavailable(f"the provider {provider.issuer} does not support PKCE with S256")
        offered = metadata.get("id_token_signing_alg_values_supported") or ["RS256"]
        algorithms = [name for name in ALGORITHMS if name in offered]
        if not algorithms:
            raise ProviderUnavailable(f"the provider {provider.issuer} signs its ID tokens with no public key")
        metadata["id_token_signing_alg_values_supported"] = algorithms
        metadata["userinfo_signing_alg_values_supported"] = list(ALGORITHMS)
        methods = metadata.get("token_endpoint_auth_methods_supported") or ["client_secret_basic"]
        if provider.client_secret and "client_secret_basic" not in methods:
            app.client_kwargs["token_endpoint_auth_method"] = "client_secret_post"  # noqa: S105 - no secret
        app.fetch_jwk_set()
    return ProviderClient(provider, app)


class ProviderClient:
    """Each method raises Unauthenticated if the person or a token is refused, else ProviderUnavailable."""

    def __init__(self, provider: Provider, app: "_App") -> None:
        self._provider = provider
        self._app = app

    @property
    def scopes(self) -> list[str]:
        wanted = self._provider.scopes
        if wanted is None:
            offered = self._app.server_metadata.get("scopes_supported") or ["email", "profile"]
            wanted = tuple(scope for scope in USEFUL_SCOPES if scope in offered)
        return list(dict.fromkeys(["openid", *wanted]))

    def authorization_url(self, *, state: str, nonce: str, code_verifier: str) -> str:
        # OpenID Connect Core, 11: without this prompt, a provider ignores the request for a refresh token.
        prompt = {"prompt": "consent"} if OFFLINE_SCOPE in self.scopes else {}
        with _translated_errors(self._provider):
            request = self._app.create_authorization_url(
                self._provider.redirect_uri,
                scope=" ".join(self.scopes),
                state=state,
                nonce=nonce,
                code_verifier=code_verifier,
                **prompt,
            )
        return str(request["url"])

    def redeem(self, code: str, code_verifier: str) -> Tokens:
        with _translated_errors(self._provider):
            answer = self._app.fetch_access_token(self._provider.redirect_uri, code=code, code_verifier=code_verifier)
        return Tokens(answer=answer)

    def accepts_client(self) -> bool:
        """Redeem a made-up code: a provider checks the client first. Only `invalid_client` is a clear no."""
        with suppress(ProviderUnavailable, Unauthenticated), _translated_errors(self._provider):
            try:
                self._app.fetch_access_token(
                    self._provider.redirect_uri, code=secrets.token_urlsafe(), code_verifier=secrets.token_urlsafe(48)
                )
            except AuthlibBaseError as error:
                return str(error.error) != "invalid_client"
        return True

    def refresh(self, refresh_token: str) -> Tokens:
        """The provider may have replaced the refresh token. Store the new one before any further call."""
        with _translated_errors(self._provider):
            answer = self._app.fetch_access_token(grant_type="refresh_token", refresh_token=refresh_token)
        return Tokens(answer=answer)

    def identify(self, tokens: Tokens, nonce: str) -> Identity:
        with _translated_errors(self._provider):
            claims = self._app.parse_id_token(tokens.answer, nonce, leeway=CLOCK_SKEW_SECONDS)
            if claims is None:
                raise Unauthenticated("the provider has sent no ID token")
            _require_recent(claims)
            first_claims = {name: claims[name] for name in ("iss", "sub", "aud", "nonce")}
            return Identity(person=self._person(tokens, claims), first_claims=first_claims)

    def identify_again(self, tokens: Tokens, first_claims: Mapping[str, Any]) -> Person:
        """The answer to a refresh need not have an ID token."""
        with _translated_errors(self._provider):
            claims = self._app.parse_refreshed_id_token(tokens.answer, first_claims, leeway=CLOCK_SKEW_SECONDS)
            if claims is not None:
                _require_recent(claims)
            return self._person(tokens, claims or first_claims)

    def _person(self, tokens: Tokens, claims: Mapping[str, Any]) -> Person:
        if not _is_name(claims["sub"]):
            raise Unauthenticated("the provider's ID token has no usable subject")
        groups_claim = self._provider.groups_claim
        has_address = "email" in claims and "email_verified" in claims
        has_groups = groups_claim in claims
        user_info = {} if has_address and has_groups else self._user_info(tokens, claims)
        # An address and its verification count only together, because the two sources may name different addresses.
        address = claims if has_address else user_info
        is_verified = address.get("email_verified") is True and _is_name(address.get("email"))
        groups = (claims if has_groups else user_info).get(groups_claim)
        names = sorted(set(filter(_is_name, groups if isinstance(groups, list) else [groups])))
        return Person(
            issuer=self._provider.issuer,
            subject=claims["sub"],
            email=address["email"] if is_verified else None,
            groups=tuple(names[:GROUPS_MAX]),
        )

    def _user_info(self, tokens: Tokens, claims: Mapping[str, Any]) -> Mapping[str, Any]:
        if not self._app.server_metadata.get("userinfo_endpoint"):
            return {}
        # Without its expiry and the refresh token, so that Authlib does not spend the latter by itself.
        token = {"access_token": tokens.answer["access_token"], "token_type": "Bearer", "userinfo": claims}
        return self._app.userinfo(token=token)


def _is_name(value: object) -> bool:
    """The database would take a name with a space at its end for the same name without it."""
    if not isinstance(value, str):
        return False
    return 0 < len(value) <= NAME_CHARACTERS_MAX and value.isprintable() and value == value.strip()


def _require_recent(claims: Mapping[str, Any]) -> None:
    if time.time() - claims["iat"] > ID_TOKEN_AGE_SECONDS_MAX:
        raise Unauthenticated("the provider's ID token is too old; do the clocks of fleet and the provider agree?")


def _quoted(text: object) -> str:
    return "".join(filter(str.isprintable, str(text)))[:QUOTE_CHARACTERS_MAX]


@contextmanager
def _translated_errors(provider: Provider) -> Iterator[None]:
    name = f"the provider {provider.issuer}"
    try:
        yield
    except _OtherIssuer as error:
        raise ProviderUnavailable(f"{name} names another issuer: {_quoted(error)}") from None
    except (InvalidIDTokenError, InvalidUserInfoError) as error:
        what = "ID token" if isinstance(error, InvalidIDTokenError) else "UserInfo"
        reason = _quoted(error.description or error.error)
        raise Unauthenticated(f"the provider's {what} is not valid: {reason}") from None
    except AuthlibBaseError as error:
        if str(error.error) in _REFUSALS_OF_A_PERSON:
            raise Unauthenticated(f"the provider has refused the sign-in ({error.error})") from None
        if str(error.error) in {"invalid_client", "unauthorized_client"}:
            raise ProviderRefusesClient(f"{name} has refused fleet's client id or secret ({error.error})") from None
        raise ProviderUnavailable(f"{name} has refused fleet's request ({_quoted(error.error)})") from None
    except requests.HTTPError as error:
        response: Any = error.response
        raise ProviderUnavailable(f"{response.url} answered with HTTP {response.status_code}") from None
    except (requests.ConnectionError, requests.Timeout, urllib3.exceptions.HTTPError) as error:
        raise ProviderUnavailable(f"{name} cannot be reached: {_first_cause(error)}") from None
    except (requests.RequestException, JoseError, ValueError, LookupError, TypeError, AttributeError):
        # Authlib takes the types in an answer on trust.
        raise ProviderUnavailable(f"{name} does not answer as an OpenID Connect provider does") from None


def _first_cause(error: BaseException) -> str:
    while error.__context__ is not None:
        error = error.__context__
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{UNTRUSTED} ({error.verify_message})"
    return _quoted(getattr(error, "strerror", None) or error)


class _OtherIssuer(Exception):
    pass


class _App(OAuth2Mixin[requests.Response], OpenIDMixin, BaseApp[requests.Response]):
    """Authlib's client without a web framework."""

    def _update_server_metadata(self, metadata: dict[str, Any]) -> None:
        try:
            super()._update_server_metadata(metadata)
        except MismatchingIssuerError:  # its advice is for programmers
            raise _OtherIssuer(metadata.get("issuer")) from None


class _Session(OAuth2Session):
    def __init__(self, authorities: ssl.SSLContext, **options: Any) -> None:
        super().__init__(**options)
        for scheme in ("http://", "https://"):
            self.mount(scheme, _BoundedAdapter(authorities))


class _BoundedAdapter(HTTPAdapter):
    """Trusts only `authorities`, limits the size and the duration of an answer, and follows no redirect."""

    def __init__(self, authorities: ssl.SSLContext) -> None:
        self._authorities = authorities
        super().__init__()

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, _ = super().build_connection_pool_key_attributes(request, verify=True)
        return host, {"ssl_context": self._authorities} if host["scheme"] == "https" else {}

    def cert_verify(self, conn: Any, url: Any, verify: Any, cert: Any) -> None:
        """requests would add the authorities of certifi."""

    def send(self, request: Any, *arguments: Any, **options: Any) -> requests.Response:
        deadline = time.monotonic() + ANSWER_SECONDS_MAX
        with super().send(request, *arguments, **options) as response:
            if HTTPStatus.MULTIPLE_CHOICES <= response.status_code < HTTPStatus.BAD_REQUEST:
                raise requests.HTTPError(response=response)
            body = b""
            while chunk := response.raw.read1(ANSWER_BYTES_MAX, decode_content=True):
                body += chunk
                if len(body) > ANSWER_BYTES_MAX:
                    raise requests.ConnectionError("its answer is too large")
                if time.monotonic() > deadline:
                    raise requests.Timeout("its answer is too slow")
        response._content = body  # noqa: SLF001 - requests has no limits of its own
        return response
