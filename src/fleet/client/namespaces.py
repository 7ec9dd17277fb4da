"""`client.namespaces`, `client.keys` and `client.claims`."""

from collections.abc import Iterator
from typing import Any, TypedDict, Unpack

from fleet.client.events import EventSearch, events_of
from fleet.client.records import Ceilings, Claim, Descendants, Event, Key, Namespace, NewKey
from fleet.client.routes import expecting, segment, without_none
from fleet.client.session import Session


class RotateOptions(TypedDict, total=False):
    """Without `expires_in_seconds`, the key gets its previous lifetime; with None, it never expires."""

    grace_seconds: int
    expires_in_seconds: int | None


class ClaimChanges(TypedDict, total=False):
    """With `expires_in_seconds=None`, the claim never expires. In `limit_resources`, None removes a limit."""

    limit_cpus: int
    limit_memory_mb: int
    limit_disk_gb: int
    limit_resources: dict[str, int | None]
    expires_in_seconds: int | None
    expected: dict[str, Any]


class Namespaces:
    def __init__(self, session: Session) -> None:
        self._session = session

    def create(self, name: str) -> Namespace:
        return Namespace.of(self._session.request("POST", "/auth/namespaces", {"name": name}))

    def get(self, name: str) -> Namespace:
        return Namespace.of(self._session.get(_path(name)))

    def delete(self, name: str) -> None:
        """Delete a namespace that has no instances, with its keys."""
        self._session.request("DELETE", _path(name))

    def ceilings(self, name: str) -> Ceilings:
        return Ceilings.of(self._session.get(f"{_path(name)}/ceilings"))

    def set_ceilings(
        self,
        name: str,
        *,
        disk_iops: int | None = None,
        disk_rate_mb: int | None = None,
        network_rate_mb: int | None = None,
        expected: dict[str, Any] | None = None,
    ) -> Ceilings:
        """Set the rate limits of its new guests. None keeps a ceiling, and 0 removes it."""
        changes = without_none(
            disk_iops=disk_iops, disk_rate_mb=disk_rate_mb, network_rate_mb=network_rate_mb, expected=expected
        )
        return Ceilings.of(self._session.request("PATCH", f"{_path(name)}/ceilings", changes))

    def events(self, name: str, **search: Unpack[EventSearch]) -> Iterator[Event]:
        return events_of(self._session, _path(name), search)

    def list(self) -> list[Namespace]:
        return [Namespace.of(document) for document in self._session.iterate("/auth/namespaces")]


class Keys:
    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        namespace: str,
        name: str,
        *,
        role: str | None = None,
        tag: str | None = None,
        expires_in_seconds: int | None = None,
        read_only: bool = False,
    ) -> NewKey:
        """Only this result has the secret, in `key`. The role is `owner` by default, and `viewer` with `read_only`."""
        rights = without_none(role=role, tag=tag, read_only=read_only or None)
        body = without_none(name=name, expires_in_seconds=expires_in_seconds) | rights
        return NewKey.of(self._session.request("POST", f"{_path(namespace)}/keys", body))

    def rotate(self, namespace: str, name: str, **options: Unpack[RotateOptions]) -> NewKey:
        """Give a key a new secret. The old one ends after `grace_seconds`."""
        return NewKey.of(self._session.request("POST", f"{_path(namespace)}/keys/{segment(name)}/rotate", options))

    def delete(
        self,
        namespace: str,
        name: str,
        *,
        with_descendants: bool = False,
        dry_run: bool = False,
        expected: dict[str, Any] | None = None,
    ) -> Descendants:
        """Return what the key has made. `with_descendants` deletes those keys too. A dry run has only `warnings`."""
        path = f"{_path(namespace)}/keys/{segment(name)}"
        query = {"report": True, "with_descendants": with_descendants, "dry_run": dry_run}
        return Descendants.of(self._session.request("DELETE", path, expecting(expected), query=query))

    def list(self, namespace: str) -> list[Key]:
        return [Key.of(document) for document in self._session.iterate(f"{_path(namespace)}/keys")]


class Claims:
    """Only the admin can use claims."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def create(
        self,
        namespace: str,
        *,
        limit_cpus: int,
        limit_memory_mb: int,
        limit_disk_gb: int,
        expires_in_seconds: int | None,
        limit_resources: dict[str, int] | None = None,
    ) -> Claim:
        """Reserve capacity for a namespace. With `expires_in_seconds=None`, the claim never expires."""
        body = {
            "limit_cpus": limit_cpus,
            "limit_memory_mb": limit_memory_mb,
            "limit_disk_gb": limit_disk_gb,
            "expires_in_seconds": expires_in_seconds,
            **without_none(limit_resources=limit_resources or None),
        }
        return Claim.of(self._session.request("POST", f"{_path(namespace)}/claims", body))

    def get(self, namespace: str, uuid: str) -> Claim:
        return Claim.of(self._session.get(_claim_path(namespace, uuid)))

    def active(self, namespace: str) -> Claim | None:
        """Return the claim that has not expired. A namespace has at most one."""
        return next((claim for claim in self.list(namespace) if not claim.expired), None)

    def update(self, namespace: str, uuid: str, **changes: Unpack[ClaimChanges]) -> Claim:
        return Claim.of(self._session.request("PUT", _claim_path(namespace, uuid), changes))

    def delete(self, namespace: str, uuid: str, *, expected: dict[str, Any] | None = None) -> None:
        self._session.request("DELETE", _claim_path(namespace, uuid), expecting(expected))

    def events(self, namespace: str, uuid: str, **search: Unpack[EventSearch]) -> Iterator[Event]:
        return events_of(self._session, _claim_path(namespace, uuid), search)

    def list(self, namespace: str | None = None) -> list[Claim]:
        """List the active and expired claims of one namespace or of all, newest first."""
        path = "/admin/claims" if namespace is None else f"{_path(namespace)}/claims"
        return [Claim.of(document) for document in self._session.iterate(path)]


def _path(namespace: str) -> str:
    return f"/auth/namespaces/{segment(namespace)}"


def _claim_path(namespace: str, uuid: str) -> str:
    return f"{_path(namespace)}/claims/{segment(uuid)}"
