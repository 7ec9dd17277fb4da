"""The OpenID Connect provider through which people sign in."""

from dataclasses import dataclass, field
from typing import Final

SIGN_IN_PAGE: Final = "/sign-in/"


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider:
    issuer: str
    client_id: str
    client_secret: str | None = field(default=None, repr=False)  # None: a public client
    url: str  # at which browsers reach fleet
    scopes: tuple[str, ...] | None = None  # None: the useful ones that the provider offers
    groups_claim: str = "groups"
    ca_certificate: str | None = None  # in PEM, in place of the system's authorities

    @property
    def redirect_uri(self) -> str:
        return self.url.rstrip("/") + SIGN_IN_PAGE
