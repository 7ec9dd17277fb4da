"""Errors for invalid requests, unavailable services and bugs. Expected outcomes, such as no capacity, are values.

Each `code` is API and never changes. Only `fleet.api.problems` maps codes to HTTP statuses.
"""

from typing import Any, ClassVar


class FleetError(Exception):
    """`detail` is for logs, `public_message` for API callers, `operator_message` for a terminal; `extra` is JSON."""

    code: ClassVar[str] = "internal_error"

    def __init__(self, detail: str, *, public_message: str = "", operator_message: str = "", **extra: Any) -> None:
        super().__init__(detail)
        self.detail = detail
        self.public_message = public_message or detail
        self.operator_message = operator_message or detail
        self.extra = extra


class InvalidRequest(FleetError):
    code = "invalid_request"

    def __init__(self, detail: str, errors: list[dict[str, str]] | None = None, **extra: Any) -> None:
        super().__init__(detail, errors=errors or [], **extra)


class Unauthenticated(FleetError):
    code = "unauthenticated"  # the message must not reveal whether a namespace exists


class Forbidden(FleetError):
    code = "forbidden"


class NotFound(FleetError):
    code = "not_found"  # also for another namespace's object, with the same message


class NoSuch(NotFound):
    """The message omits the name, so that missing and foreign objects get identical answers.

    `missing` tells a client which of the objects in its request is meant.
    """

    def __init__(self, kind: str, **extra: Any) -> None:
        super().__init__(f"no such {kind.replace('_', ' ')}", missing=kind, **extra)


class DeletedInstance(NoSuch):
    """The name led only to a deleted instance that the caller may see."""

    def __init__(self, uuid: str) -> None:
        NotFound.__init__(self, "no such instance; it was deleted", missing="instance", deleted_uuid=uuid)


class NodeNotFound(FleetError):
    code = "node_not_found"  # a request body or a sample names an unregistered node


class Conflict(FleetError):
    code = "conflict"


class OtherRelease(FleetError):
    """Workers of every release take a code that they do not know for an outage of the API, and keep their guests."""

    code = "other_release"


class OperationLeaseLost(FleetError):
    """A write under the lease matched no row: another worker has the operation, or its move has ended."""

    code = "lease_lost"

    def __init__(self, detail: str = "this node holds no such lease") -> None:
        super().__init__(detail)


class AmbiguousName(FleetError):
    code = "ambiguous_name"  # extra: instances


class NameTaken(Conflict):
    code = "name_taken"  # extra: instance_uuid


class AddressTaken(Conflict):
    code = "address_taken"  # extra: address, instance_uuid


class RangeFull(FleetError):
    code = "range_full"  # extra: network, addresses_total, addresses_used


class NetworksChanged(FleetError):
    """A decision was made on outdated records of cluster networks."""

    code = "placement_busy"

    def __init__(self, detail: str = "a network of the instance has just been changed; try again") -> None:
        super().__init__(detail)


class Busy(Conflict):
    """Other work on the instance or its node is in the way, so the same request may succeed later."""


class NeedsStop(Conflict):
    """Routes check this advice with `checked_stop_advice`."""

    def __init__(self, problem: str, *, or_start: bool = False, **extra: Any) -> None:
        advice = "start or stop it first" if or_start else "stop it first"
        super().__init__(f"{problem}; {advice}", **extra)
        self.problem = problem


class InstanceProtected(Conflict):
    code = "instance_protected"


class ConstraintsBroken(Conflict):
    code = "constraints_broken"  # extra: broken


class ChangedMeanwhile(Conflict):
    code = "changed_meanwhile"  # extra: changes


class ClaimExists(Conflict):
    code = "claim_exists"


class ClaimBelowUsage(Conflict):
    code = "claim_below_usage"


class ClaimNotActive(Conflict):
    code = "claim_not_active"


class ClaimCapacity(FleetError):
    code = "claim_capacity"  # extra: dimensions


class ClaimNotReady(FleetError):
    code = "claim_not_ready"  # the cluster's capacity is not known yet; retry


class ClaimConflict(FleetError):
    code = "claim_conflict"  # too many concurrent changes; retry


class ClaimDeleteFailed(FleetError):
    code = "claim_delete_failed"

    def __init__(self, reason: str) -> None:
        message = "the claim could not be deleted and still holds its capacity; repeat the request"
        super().__init__(f"{message} ({reason})", public_message=message)


class RateLimited(FleetError):
    code = "rate_limited"  # extra: retry_after_seconds


class IdempotencyMismatch(FleetError):
    code = "idempotency_mismatch"


class RequestInProgress(Conflict):
    """The first request with this idempotency key is still running; retry after a second."""


class GroupInProgress(FleetError):
    code = "placement_busy"  # another group of the namespace has its turn


class Unavailable(FleetError):
    """A server cannot be reached. Driver messages name hosts and users: keep them out of `public_message`."""


class DatabaseUnavailable(Unavailable):
    code = "database_unavailable"


class ApiUnavailable(DatabaseUnavailable):
    """A node cannot reach the ledger through the API."""


class QueueUnavailable(Unavailable):
    code = "queue_unavailable"  # accepted work is safe: the sweeper wakes it later


class ProviderUnavailable(FleetError):
    code = "provider_unavailable"  # the identity provider cannot be reached or used; keys still work


class ProviderRefusesClient(ProviderUnavailable):
    """fleet's own id or secret is wrong, so every sign-in fails."""


class WorkerUnavailable(FleetError):
    code = "worker_unavailable"  # accepted work continues when the worker is back


class WorkerSilent(WorkerUnavailable):
    """Redis works, and the worker does not listen or did not answer."""


class StrategyUnavailable(FleetError):
    code = "strategy_unavailable"  # the cluster's strategy is not installed in this process


class InvariantViolation(FleetError):
    code = "broken_promise"  # always a bug, such as a negative counter
