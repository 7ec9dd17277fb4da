"""Names the identity provider, once it has answered."""

import ssl
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import grants, providers
from fleet.ledger.records.access.providers import StoredProvider, keeps_sessions, without_secret
from fleet.model.access.actor import Actor
from fleet.model.access.provider import Provider
from fleet.model.errors import ChangedMeanwhile, ProviderUnavailable
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.input_errors import Findings, invalid
from fleet.sentences.values import counted

REQUIRED: Final = ("issuer", "client_id", "url")


class Outcome(NamedTuple):
    provider: StoredProvider
    warnings: list[str]


def set_provider(db: Database, changes: Mapping[str, Any], expected: Values, *, by: Actor) -> Outcome:
    """`changes` has fields of `Provider`. This blocks while the provider is asked."""
    present = providers.get(db)
    before = present.settings if present else None
    settings = _merged(before, changes)
    _require_unchanged(expected, before, settings)
    _check(settings)
    warnings = [] if before is None or keeps_sessions(before, settings) else ["this ends the sessions of all people"]
    if before is None or before.issuer != settings.issuer:
        warnings += _of_earlier_grants(db, settings.issuer)
    return Outcome(providers.store(db, settings, present, by=by), warnings)


def _merged(present: Provider | None, changes: Mapping[str, Any]) -> Provider:
    """Another issuer inherits only fleet's own address, and another client no secret."""
    if present is not None and changes.get("issuer", present.issuer) == present.issuer:
        is_same_client = changes.get("client_id", present.client_id) == present.client_id
        kept = present if is_same_client else replace(present, client_secret=None)
        return replace(kept, **changes)
    fields = {"url": present.url, **changes} if present else changes
    missing = Findings()
    for name in REQUIRED:
        if name not in fields:
            missing.add(name, "is missing, and a new provider needs it")
    missing.finish()
    return Provider(**fields)


def _require_unchanged(expected: Values, before: Provider | None, after: Provider) -> None:
    """The secret is compared apart, because a refusal shows the values that differ."""
    public = {name: value for name, value in expected.items() if name != "client_secret"}
    require_unchanged(public, without_secret(before) if before else {}, without_secret(after))
    if "client_secret" in expected and expected["client_secret"] != (before and before.client_secret):
        change = {"path": ["client_secret"], "expected": None, "present": None}
        raise ChangedMeanwhile("the client secret is not the expected one, so nothing was saved", changes=[change])


def _check(settings: Provider) -> None:
    from authlib.common.security import is_secure_transport  # noqa: PLC0415 - Authlib takes long to import

    from fleet.services.access.identity_provider import UNTRUSTED, discover  # noqa: PLC0415

    for name in ("issuer", "url"):
        if not is_secure_transport(getattr(settings, name)):
            raise invalid(name, "must start with https://; plain HTTP is only for a loopback address")
    if settings.ca_certificate is not None:
        try:
            ssl.create_default_context(cadata=settings.ca_certificate)
        except (ssl.SSLError, TypeError, ValueError):
            raise invalid("ca_certificate", "holds no certificate in the PEM format") from None
    try:
        client = discover(settings)
    except ProviderUnavailable as error:  # as an outage, it would make clients try again
        if UNTRUSTED in error.detail:
            raise invalid("ca_certificate", f"{error.detail}; if it has a private CA, give that") from error
        raise invalid("issuer", error.detail) from error
    if not client.accepts_client():
        secret = "with this secret" if settings.client_secret else "without a secret"
        refusal = f"the provider refuses the client {settings.client_id} {secret} (invalid_client); check both there"
        raise invalid("client_secret", refusal)


def _of_earlier_grants(db: Database, issuer: str) -> list[str]:
    warnings = []
    for earlier, count in grants.count_by_issuer(db).items():
        fate = "in force again" if earlier == issuer else "inactive, and nobody at the new provider inherits any"
        warnings.append(f"the {counted(count, 'grant')} of {earlier} will be {fate}; see `fleet grant list`")
    return warnings
