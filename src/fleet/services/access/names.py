"""A bare name of an instance or a snapshot stays in the caller's namespace, also for the admin."""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from fleet.model.access.reach import Reach
from fleet.model.errors import NotFound
from fleet.names import SYSTEM, qualified


class Named(Protocol):
    @property
    def name(self) -> str: ...

    @property
    def namespace(self) -> str: ...


N = TypeVar("N", bound=Named)


def matches(kind: str, reach: Reach | None, search: Callable[[Reach | None], Sequence[N]]) -> Sequence[N]:
    """`search` lists what has the name within a reach. A `reach` of None is the admin's."""
    if reach is not None:  # a node's namespace is the empty name, which matches no namespace
        return search(reach)
    own = search(Reach(SYSTEM))
    if own:
        return own
    foreign = search(None)
    if foreign:
        full_names = sorted({qualified(found.namespace, found.name) for found in foreign})
        problem = f"namespace {SYSTEM} has no {kind} {foreign[0].name}; a tenant's needs NAMESPACE/NAME or its uuid"
        raise NotFound(problem, missing=kind, nearest=full_names)
    return []
