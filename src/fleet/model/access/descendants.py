"""What a key or a person has made, also through other keys."""

from dataclasses import dataclass

from fleet.model.access.grant import Grant
from fleet.model.input_errors import first_few

SHOWN_MAX = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class MadeKey:
    namespace: str
    name: str
    made_by: str | None
    former_only: bool = False  # another has rotated the key since, and the former secret is in its grace period

    def __str__(self) -> str:
        key = f"the key {self.namespace}/{self.name}"
        return f"the former secret of {key}" if self.former_only else key


@dataclass(frozen=True, slots=True, kw_only=True)
class Descendants:
    keys: tuple[MadeKey, ...] = ()
    nodes: tuple[str, ...] = ()  # whose token it has made
    grants: tuple[Grant, ...] = ()  # never deleted with it: most are other people's

    def warnings(self, *, with_descendants: bool) -> list[str]:
        """Each sentence fits a dry run as well."""
        warnings = []
        for key in self.keys:
            if with_descendants:
                fate = "ends too"
            elif key.former_only:
                fate = f"keeps working for its grace period; to end it: fleet key rotate {key.namespace} {key.name}"
            else:
                fate = f"keeps working; to end it: fleet key delete {key.namespace} {key.name}"
            warnings.append(f"{key}, made by {key.made_by}, {fate}")
        if self.grants:
            described = [f"{grant.holder} in {grant.namespace}" for grant in self.grants]
            warnings.append(
                f"the grants that it has created stay: {', '.join(first_few(described, SHOWN_MAX))}; "
                "check them with `fleet grant list`"
            )
        if self.nodes:
            nodes = ", ".join(first_few(self.nodes, SHOWN_MAX))
            warnings.append(
                f"the node tokens that it has made keep working: {nodes}; "
                "to renew them, run the playbook rotate-secrets.yml, or `fleet node token NODE` for each"
            )
        return warnings
