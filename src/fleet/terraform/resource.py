"""What the resources share: their schema, and how a configuration and a state become a plan."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

from tf.iface import Resource, UpgradeContext
from tf.schema import Attribute, Schema
from tf.types import Unknown
from tf.utils import Diagnostics

from fleet.terraform.attributes import Argument, Change, State
from fleet.terraform.connection import Connection
from fleet.terraform.problems import report


@dataclass(slots=True)
class Plan:
    state: State
    changed: list[Argument] = field(default_factory=list)
    replaced_by: list[str] = field(default_factory=list)  # the attributes that force a replacement
    warnings: dict[str, str] = field(default_factory=dict)  # the detail of each summary
    private: bytes = b""  # if Terraform makes a replacement of this update, `check_create` gets it


class FleetResource(Resource):
    NAME: ClassVar[str]
    ARGUMENTS: ClassVar[Sequence[Argument]]
    OUTPUTS: ClassVar[Sequence[Attribute]]

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    @classmethod
    def get_name(cls) -> str:
        return cls.NAME

    @classmethod
    def get_schema(cls) -> Schema:
        """It has no version, so `tf` passes every stored state through `upgrade`."""
        return Schema(attributes=[*(argument.schema() for argument in cls.ARGUMENTS), *cls.OUTPUTS])

    def upgrade(self, ctx: UpgradeContext, version: int, old: State) -> State:
        """Give the state this release's attributes. An output that it lacks is null until the next read."""
        arguments = {argument.name: argument.upgraded(old.get(argument.name)) for argument in self.ARGUMENTS}
        return arguments | {attribute.name: old.get(attribute.name) for attribute in self.OUTPUTS}

    def validate(self, diags: Diagnostics, type_name: str, config: State) -> None:
        try:
            self.check(config)
        except Exception as error:  # noqa: BLE001 - users get a message, never a traceback
            report(diags, error)

    def check(self, config: State) -> None:
        """Raise InvalidRequest for a configuration that cannot work. Its values may be unknown."""

    def check_create(self, config: State, private: bytes) -> None:
        """Raise if a plan must not create it. `private` is empty unless the create is part of a replacement."""

    def check_destroy(self, prior: State) -> None:
        """Raise if a plan must not destroy it."""

    def destroy_warnings(self, _prior: State) -> list[str]:
        """Also for a replacement."""
        return []

    def plan_create(self, config: State) -> Plan:
        arguments = {argument.name: argument.wanted(config) for argument in self.ARGUMENTS}
        return Plan(arguments | {attribute.name: Unknown for attribute in self.OUTPUTS})

    def plan_update(self, prior: State, config: State) -> Plan:
        """Outputs keep their values: an unknown one would replace every instance whose user data uses it."""
        changed = [argument for argument in self.ARGUMENTS if self.is_changed(argument, prior, config)]
        return Plan(
            state=prior | {argument.name: argument.wanted(config) for argument in changed},
            changed=changed,
            replaced_by=[argument.name for argument in changed if argument.change is Change.REPLACES],
        )

    def is_changed(self, argument: Argument, prior: State, config: State) -> bool:
        is_left_to_fleet = config[argument.name] is None and argument.default is Unknown
        if is_left_to_fleet or argument.change is Change.IGNORED:
            return False
        return not argument.is_same(prior[argument.name], argument.wanted(config))

    def refreshed(self, state: State, actual: State) -> State:
        """Return `actual`, in the spelling of `state` wherever the two mean the same."""
        same = (
            argument for argument in self.ARGUMENTS if argument.is_same(state[argument.name], actual[argument.name])
        )
        return actual | {argument.name: state[argument.name] for argument in same}


def applied(planned: State, actual: Mapping[str, Any]) -> State:
    """Fill in what was unknown. Terraform rejects any other difference from the plan."""
    return {name: actual.get(name) if value is Unknown else value for name, value in planned.items()}
