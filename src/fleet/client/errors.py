"""The client's exceptions. `str()` of each is a message for people, followed by what would help."""

import copyreg
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

# The secret of a key is 256 bits in base64url. The capital letter tells it from most names of that length.
SECRET: Final = re.compile(r"(?<![\w-])(?=[\w-]*[A-Z])[\w-]{43}(?![\w-])", re.ASCII)
SESSION_TOKEN_PATH: Final = "/auth/session/token"  # noqa: S105 - no secret
NO_SERVICE_HINT: Final = "is the service running, and is its URL (FLEET_URL) right?"


@dataclass(frozen=True, kw_only=True)
class Remedy:
    """A change that would make a refused request fit on `nodes` nodes. `by` is caller, operator or time.

    A change to the request has `field`, `from` and `to`. A change to the fleet has `action` and its target.
    """

    text: str
    by: str
    change: list[dict[str, Any]]
    node: str | None
    nodes: int

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Self:
        return cls(
            text=document.get("text", ""),
            by=document.get("by", ""),
            change=document.get("change", []),
            node=document.get("node"),
            nodes=document.get("nodes", 0),
        )

    def __str__(self) -> str:
        return f"{self.text} (needs the admin)" if self.by == "operator" else self.text


class ClientError(Exception):
    """The base of all exceptions of the client."""

    def __init__(self, message: str, *hints: str) -> None:
        self.message = _without_secrets(message)
        self._hints = tuple(map(_without_secrets, hints))
        super().__init__(self.message)

    @property
    def hints(self) -> Sequence[str]:
        return self._hints

    def __str__(self) -> str:
        return "\n  ".join([self.message, *self.hints])

    def __reduce__(self) -> tuple[Any, ...]:
        """Let a process pool return the error. By default, pickle calls `__init__` with the message alone."""
        return copyreg.__newobj__, (type(self), *self.args), vars(self)  # type: ignore[attr-defined]


class InvalidArgument(ClientError, ValueError):
    """A URL, name or file cannot be used."""


class MissingKey(InvalidArgument):
    pass


class Unreachable(ClientError):
    """No host answered. If `was_sent`, the request may have taken effect."""

    def __init__(self, message: str, *hints: str, was_sent: bool = False) -> None:
        super().__init__(message, *hints)
        self.was_sent = was_sent

    @property
    def hints(self) -> Sequence[str]:
        return [*self._hints, NO_SERVICE_HINT]


class UntrustedCertificate(Unreachable):
    @property
    def hints(self) -> Sequence[str]:
        return self._hints


class UnexpectedResponse(ClientError):
    """The answer is damaged, or it is not fleet's, such as the error page of a proxy."""

    def __init__(self, message: str, hint: str = NO_SERVICE_HINT, *, status: int | None = None) -> None:
        super().__init__(message, hint)
        self.status = status


class ApiTooOld(ClientError):
    """The API is of an earlier release than this client. It has carried out nothing but the login."""


class WaitError(ClientError):
    """`uuid` names the instance, snapshot or task. `last` is what the wait read last, such as an `Operation`."""

    def __init__(self, message: str, *hints: str, uuid: str, last: Any) -> None:
        super().__init__(message, *hints)
        self.uuid = uuid
        self.last = last


class WaitFailed(WaitError):
    """The work has failed, was cancelled, or has missed its goal."""


class WaitTimeout(WaitError):
    """The time is over, and the work continues."""


class ApiError(ClientError):
    """The API has refused to take `body` at `path`. `problem` is its whole answer; see docs/reference/rest.md."""

    def __init__(
        self, problem: Mapping[str, Any], *hints: str, path: str = "", body: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(str(problem.get("detail") or problem.get("title") or problem["code"]), *hints)
        self.problem = dict(problem)
        self.path = path
        self.body = body
        self.code: str = problem["code"]
        self.status: int | None = problem.get("status")

    @property
    def remedies(self) -> list[Remedy]:
        return [Remedy.of(remedy) for remedy in self.problem.get("remedies") or ()]

    @property
    def hints(self) -> Sequence[str]:
        return [*map(str, self.remedies), *self._hints]


class InvalidRequest(ApiError):
    @property
    def fields(self) -> dict[str, str]:
        """What is wrong with each field."""
        return {error["field"]: error["message"] for error in self.problem.get("errors") or ()}


class Unauthenticated(ApiError):
    """The key is wrong, has expired or was deleted, or the person's login has ended."""

    @property
    def hints(self) -> Sequence[str]:
        if self.path == SESSION_TOKEN_PATH:
            return super().hints
        return [*super().hints, "check the namespace (FLEET_NAMESPACE) and the key, which may have expired"]


class Forbidden(ApiError):
    pass


class ClaimExceeded(Forbidden):
    pass


class QuotaExceeded(Forbidden):
    pass


class NotFound(ApiError):
    """Also for an object of another namespace."""

    @property
    def hints(self) -> Sequence[str]:
        """The API's message names no object, so that missing and foreign ones get the same answer."""
        return [*super().hints, f"the request was for {self.path}"] if self.path else super().hints


class Conflict(ApiError):
    """The object's state forbids the request."""


class NameTaken(Conflict):
    @property
    def instance_uuid(self) -> str | None:
        return self.problem.get("instance_uuid")


class AmbiguousName(Conflict):
    @property
    def uuids(self) -> list[str]:
        return [instance["uuid"] for instance in self.problem.get("instances") or ()]


class AddressTaken(Conflict):
    pass


class InstanceProtected(Conflict):
    pass


class ConstraintsBroken(Conflict):
    pass


class ChangedMeanwhile(Conflict):
    """A value is no longer the one in `expected`. `problem["changes"]` has the present ones."""


class Unplaceable(ApiError):
    """No node can take the instance. `remedies` says what would help."""


class OutOfCapacity(Unplaceable):
    pass


class RateLimited(ApiError):
    pass


class Unavailable(ApiError):
    """The API is busy, or cannot reach the ledger or a worker. Try again later."""


class ServerError(ApiError):
    pass


BY_CODE: Final[Mapping[str, type[ApiError]]] = {
    "quota_exceeded": QuotaExceeded,
    "claim_exceeded": ClaimExceeded,
    "name_taken": NameTaken,
    "ambiguous_name": AmbiguousName,
    "address_taken": AddressTaken,
    "instance_protected": InstanceProtected,
    "changed_meanwhile": ChangedMeanwhile,
    "constraints_broken": ConstraintsBroken,
    "affinity_unsatisfiable": Unplaceable,
    "affinity_unsatisfied": Unplaceable,
    "pin_ineligible": Unplaceable,
    "labels_unmatched": Unplaceable,
    "no_gpu_nodes": Unplaceable,
    "no_nodes": Unplaceable,
    "no_schedulable_nodes": Unplaceable,
}
BY_STATUS: Final[Mapping[int, type[ApiError]]] = {
    400: InvalidRequest,
    401: Unauthenticated,
    403: Forbidden,
    404: NotFound,
    405: InvalidRequest,
    408: Unavailable,
    409: Conflict,
    413: InvalidRequest,
    422: InvalidRequest,
    429: RateLimited,
    431: InvalidRequest,
    500: ServerError,
    503: Unavailable,
    507: OutOfCapacity,
}
"""For all other codes, including those of a later release."""


def _without_secrets(text: str) -> str:
    """Messages quote arguments, and a key may have been given in place of its file or its namespace."""
    return SECRET.sub("<a key, not shown>", text)


def reason(error: BaseException) -> str:
    """Return the error's text without the errno and the path."""
    return str(getattr(error, "strerror", None) or error) or type(error).__name__
