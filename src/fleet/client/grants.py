"""`client.identity_provider` and `client.grants`."""

from typing import Any, Final, Literal, TypedDict, Unpack

from fleet.client.errors import InvalidArgument, NotFound
from fleet.client.records import Descendants, Grant, IdentityProvider, NewGrant, Person
from fleet.client.routes import expecting, segment, without_none
from fleet.client.session import Session

PROVIDER_PATH: Final = "/auth/identity-provider"
GRANTS_PATH: Final = "/auth/grants"
SIGN_OUT_PATH: Final = "/auth/people/sign-out"


class ProviderSettings(TypedDict, total=False):
    """None removes a secret or a certificate, and lets fleet choose the scopes."""

    issuer: str
    client_id: str
    client_secret: str | None
    url: str
    scopes: list[str] | None
    groups_claim: str
    ca_certificate: str | None
    expected: dict[str, Any]


class Holder(TypedDict, total=False):
    """Give exactly one."""

    email: str | None
    subject: str | None
    group: str | None


class IdentityProviders:
    """A cluster has at most one. Only the admin can use this."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def set(self, **settings: Unpack[ProviderSettings]) -> IdentityProvider:
        """Change the given settings, and keep the others. A new provider needs `issuer`, `client_id` and `url`."""
        return IdentityProvider.of(self._session.request("PATCH", PROVIDER_PATH, settings))

    def find(self) -> IdentityProvider | None:
        try:
            return IdentityProvider.of(self._session.get(PROVIDER_PATH))
        except NotFound:
            return None

    def remove(self, *, expected: dict[str, Any] | None = None) -> IdentityProvider:
        """End all sessions, and make the grants inactive. Return the provider as it was."""
        return IdentityProvider.of(self._session.request("DELETE", PROVIDER_PATH, expecting(expected)))


class Grants:
    """Only the admin can use grants."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        namespace: str,
        *,
        role: Literal["viewer", "operator", "owner"],
        tag: str | None = None,
        **holder: Unpack[Holder],
    ) -> NewGrant:
        """This is safe to repeat. Other rights replace the holder's grant in the namespace."""
        body = without_none(namespace=namespace, role=role, tag=tag, **holder)
        return NewGrant.of(self._session.request("POST", GRANTS_PATH, body))

    def find(self, namespace: str, **holder: Unpack[Holder]) -> list[Grant]:
        """Return the holder's grants in the namespace: one at most, and those that earlier issuers have left."""
        given = without_none(**holder)
        if len(given) != 1:
            raise InvalidArgument("give exactly one of email, subject and group")
        [(kind, name)] = given.items()
        if kind == "email":
            name = name.encode().lower().decode()  # like the API, this folds only ASCII letters
        return [grant for grant in self.list(namespace) if (grant.kind, grant.holder) == (kind, name)]

    def delete(self, grant_id: str, *, with_descendants: bool = False) -> Descendants:
        """Return the keys that its holders have made and could make no more. `with_descendants` deletes them too."""
        query = {"with_descendants": with_descendants or None}
        return Descendants.of(self._session.request("DELETE", f"{GRANTS_PATH}/{segment(grant_id)}", query=query))

    def sign_out(
        self, *, email: str | None = None, subject: str | None = None, with_descendants: bool = False
    ) -> Descendants:
        """End all sessions of a person. Return the keys that the person has made; `with_descendants` deletes them."""
        body = without_none(email=email, subject=subject)
        query = {"with_descendants": with_descendants or None}
        return Descendants.of(self._session.request("POST", SIGN_OUT_PATH, body, query=query))

    def people(self) -> list[Person]:
        """List those who have signed in, with their grants."""
        return [Person.of(document) for document in self._session.iterate("/auth/people")]

    def list(self, namespace: str | None = None) -> list[Grant]:
        return [Grant.of(document) for document in self._session.iterate(GRANTS_PATH, namespace=namespace)]
