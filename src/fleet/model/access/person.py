"""Someone who has signed in through the identity provider."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Person:
    """The issuer and the subject identify a person. The other fields can change at each sign-in."""

    issuer: str
    subject: str
    email: str | None = None  # only if the provider has verified the address
    groups: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.email or self.subject
