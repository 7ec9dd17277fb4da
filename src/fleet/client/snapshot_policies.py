"""`client.snapshot_policies`. Without `namespace`, the admin means the cluster, and a tenant its own namespace."""

import builtins
from typing import Any, TypedDict, Unpack

from fleet.client.records import DecidedExceptions, GuestCoverage, SnapshotPolicy
from fleet.client.routes import expecting, without_none
from fleet.client.session import Session


class PolicyFields(TypedDict, total=False):
    every_seconds: int
    keep: int
    window: str | None
    zone: str
    expected: dict[str, Any]


class SnapshotPolicies:
    def __init__(self, session: Session) -> None:
        self._session = session

    def set(self, *, namespace: str | None = None, **fields: Unpack[PolicyFields]) -> SnapshotPolicy:
        """Set or change a policy. A field that is left out keeps its value; `window=None` allows any time."""
        answer = self._session.request("PATCH", "/snapshot-policy", dict(fields), query={"namespace": namespace})
        return SnapshotPolicy.of(answer)

    def get(self, *, namespace: str | None = None) -> SnapshotPolicy:
        """Return the policy that applies: the namespace's own, or else the cluster's."""
        return SnapshotPolicy.of(self._session.get("/snapshot-policy", namespace=namespace))

    def unset(self, *, namespace: str | None = None, expected: dict[str, Any] | None = None) -> None:
        """Remove a policy. Its snapshots stay until they are deleted."""
        self._session.request("DELETE", "/snapshot-policy", expecting(expected), query={"namespace": namespace})

    def list(self) -> builtins.list[SnapshotPolicy]:
        return [SnapshotPolicy.of(document) for document in self._session.iterate("/snapshot-policies")]

    def coverage(self, *, namespace: str | None = None, limit: int | None = None) -> builtins.list[GuestCoverage]:
        """List each guest with its last good snapshot, the uncovered ones first."""
        found = self._session.iterate("/snapshot-coverage", namespace=namespace, limit=limit)
        return [GuestCoverage.of(document) for document in found]

    def accept_exceptions(self, *, namespace: str | None = None, instance: str | None = None) -> DecidedExceptions:
        """Accept what is weaker than the cluster's policy, in a namespace or of the instance with this uuid."""
        body = without_none(namespace=namespace, instance=instance)
        return DecidedExceptions.of(self._session.request("POST", "/snapshot-exceptions/accept", body))

    def end_exceptions(self, *, namespace: str | None = None, instance: str | None = None) -> DecidedExceptions:
        """Replace what is weaker than the cluster's policy with that policy. No snapshot is deleted."""
        body = without_none(namespace=namespace, instance=instance)
        return DecidedExceptions.of(self._session.request("POST", "/snapshot-exceptions/end", body))
