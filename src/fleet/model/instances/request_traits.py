"""What fleet does with a field of a request. Each field declares one member of each enum, so nothing has a default."""

from enum import Enum, auto
from typing import Final

from pydantic import BaseModel


class Fork(Enum):
    INHERITS = auto()
    ADAPTS = auto()  # `services/operations/creation/fork.py` computes its value
    DROPS = auto()


class Domain(Enum):
    """A lost ledger is rebuilt from the domains' metadata. The driver gets the same fields as `DomainSpec.request`."""

    KEEPS = auto()
    OMITS = auto()  # a secret, or what the domain shows anyway


class Tenant(Enum):
    """What decisions and events show to a tenant of a cluster that hides its nodes."""

    SEES = auto()
    SEES_PART = auto()  # `services/scheduling/redaction.py` says which
    SEES_NOTHING = auto()


class Role(Enum):
    """What the field means to placement. That decides who reads it:

    | role       | its decision | a back-test | a restart forecast | a request for a node | the mix of `keep-room` |
    |------------|--------------|-------------|--------------------|----------------------|------------------------|
    | NONE       |              |             |                    |                      |                        |
    | LABEL      | yes          |             |                    |                      |                        |
    | ONE_OFF    | yes          | yes         |                    |                      |                        |
    | CONSTRAINT | yes          | yes         | yes                |                      |                        |
    | NODE_KIND  | yes          | yes         | yes                | yes                  |                        |
    | GPU        | yes          | yes         | yes                |                      | yes                    |
    | SIZE       | yes          | yes         | yes                | yes                  | yes                    |
    """

    NONE = auto()  # it is not even stored with the decision
    LABEL = auto()  # describes the instance, and asks nothing of a node
    ONE_OFF = auto()  # applies to this placement, and not to a restart elsewhere
    CONSTRAINT = auto()  # can rule out or prefer a node, if only because its host needs a `Feature`
    NODE_KIND = auto()  # a constraint that a spawned node must meet too
    GPU = auto()
    SIZE = auto()


class Ranking(Enum):
    """Whether a create that sets the field may share the ranking of its batch (docs/adr/0019)."""

    SHARED = auto()  # only if the field cannot change the order of nodes, or make one node's charge matter for another
    OWN = auto()


Trait = Fork | Domain | Tenant | Role | Ranking
KINDS: Final = (Fork, Domain, Tenant, Role, Ranking)


def traits_of(model: type[BaseModel]) -> dict[str, frozenset[Trait]]:
    """Return the traits by field. Raises TypeError unless each field has exactly one trait of each kind."""
    traits = {}
    for name, field in model.model_fields.items():
        declared = [item for item in field.metadata if isinstance(item, KINDS)]
        kinds = [type(trait) for trait in declared]
        for kind in KINDS:
            if kinds.count(kind) != 1:
                raise TypeError(f"annotate the request field {name} with one of {', '.join(map(str, kind))}")
        traits[name] = frozenset(declared)
    return traits
