"""Which guests exist for a caller."""

from collections.abc import Mapping
from dataclasses import dataclass

from fleet.model.access.rights import TagLimit


@dataclass(frozen=True, slots=True)
class Reach:
    """The instances of a namespace, with their operations and snapshots. In its place, None means all namespaces.

    The tags that an instance has now decide, also about its past. A deleted instance keeps its last tags.
    """

    namespace: str
    tag: TagLimit | None = None

    @classmethod
    def of(cls, namespace: str | None) -> "Reach | None":
        return None if namespace is None else cls(namespace)

    def covers(self, namespace: str, tags: Mapping[str, str]) -> bool:
        return namespace == self.namespace and (self.tag is None or self.tag.selects(tags))
