"""`fleet_instance`. A read takes over only what can really change, so that fleet's own work is no drift.

| what happens | the state |
|---|---|
| a migration, an evacuation, a stop, a dead node | only outputs change |
| a pin moves with its instance | keeps the configured pin |
| a resize waits for the next start | has its target |
| a rebuilt ledger lacks the image, the snapshot or the user data | keeps them: they never change for one uuid |
| the same, at an import | lists them in `unrecorded`, and no value of them plans a change |
"""

from typing import Any, Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext
from tf.types import Unknown

from fleet.client import Accepted, Instance, NameTaken, NotFound, waiting
from fleet.client.credentials import SYSTEM
from fleet.model.input_errors import refusal_of
from fleet.model.request import InstanceRequest, PlacementRequest
from fleet.model.sizes import Size
from fleet.terraform import instance_arguments
from fleet.terraform.attributes import TEXT, TEXT_MAP, TEXTS, Argument, Change, State, is_known, output
from fleet.terraform.instance_arguments import DIGEST, arguments_of, request_body, update_body
from fleet.terraform.problems import Problem, exists_already, program, report, reporting, warn
from fleet.terraform.resource import FleetResource, Plan, applied

MAY_LACK: Final = {
    "rebuilt": ("image", "snapshot", "user_data"),
    "adopted": ("image", "snapshot", "user_data", "ssh_keys", "networks", "fixed_addresses"),
}
"""What fleet may not know of an instance, by its origin."""

OUTPUTS_OF_NODE: Final = ("node", "ports")
TROUBLED_STATES: Final = frozenset({"lost", "error", "deleting"})


class InstanceResource(FleetResource):
    NAME = "instance"
    ARGUMENTS = instance_arguments.ARGUMENTS
    OUTPUTS = (
        output("id", TEXT, "The uuid"),
        output("state", TEXT, "Such as `running`, `stopped` or `lost`"),
        output("node", TEXT, "The node that it is on"),
        output("addresses", TEXTS, "The addresses that its node has seen, or else its fixed ones"),
        output("mac_addresses", TEXTS, "Of its interfaces, in order"),
        output("ports", TEXT_MAP, "Forwarded ports, such as `22`: `127.0.0.1:40001`"),
        output("unrecorded", TEXTS, "The arguments that fleet did not know at the import; they plan no change"),
    )

    def check(self, config: State) -> None:
        instance_arguments.check(config, PlacementRequest)  # it allows an existing instance to outgrow its maxima

    def plan_create(self, config: State) -> Plan:
        instance_arguments.check(config, InstanceRequest)
        plan = super().plan_create(config)
        plan.state["unrecorded"] = []
        return plan

    def plan_update(self, prior: State, config: State) -> Plan:
        plan = super().plan_update(prior, config)
        if plan.replaced_by:
            return plan
        _require_possible(prior, plan)
        if any(_may_migrate(argument.name, prior, plan.state) for argument in plan.changed):
            plan.state |= dict.fromkeys(OUTPUTS_OF_NODE, Unknown)
        return plan

    def is_changed(self, argument: Argument, prior: State, config: State) -> bool:
        if argument.name in prior["unrecorded"]:
            return False
        if argument.name == "user_data" and config["user_data"] is None:
            # It was removed, unless the instance was imported: its owner may not have the user data any more.
            return bool(prior["user_data"]) and not DIGEST.fullmatch(prior["user_data"])
        return super().is_changed(argument, prior, config)

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        instances = self.connection.client.instances
        try:
            accepted = instances.create(unique_name=True, **request_body(planned))
        except NameTaken as refusal:
            raise exists_already(refusal, ctx.type_name, planned["name"], str(refusal.instance_uuid)) from None
        warn(ctx.diagnostics, accepted.warnings)
        try:
            instance = self._finish_create(accepted, planned)
        except Exception as error:  # noqa: BLE001 - whatever has failed, Terraform must learn the uuid
            stored = f"The instance {accepted.uuid} is in the state as tainted, so the next apply replaces it."
            report(ctx.diagnostics, error, stored, f"To keep it, run: {program()} untaint ADDRESS")
            return applied(planned, {"id": accepted.uuid})
        return applied(planned, _state_of(instance))

    def _finish_create(self, accepted: Accepted, planned: State) -> Instance:
        client = self.connection.client
        on_poll = self.connection.end_if_interrupted
        seconds = self.connection.wait_seconds or waiting.WAIT_SECONDS
        if accepted.state == "pending":  # `Accepted.wait` could not be interrupted during this part
            waiting.for_node(client, accepted.uuid, planned["wait_for_capacity_seconds"] + seconds, on_poll)
        instance = self._wait(accepted)
        if planned["wait_for_address"]:
            instance = waiting.for_address(client, accepted.uuid, seconds, on_poll)
        if planned["protected"]:  # last, so that an instance whose create has failed can be replaced
            instance = client.instances.update(instance, protected=True)
        return instance

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        instance = self._find(current)
        if instance is None:
            return None
        if instance.state in TROUBLED_STATES:
            detail = f"This plans no change. To see why: fleet instance events {instance.uuid}"
            ctx.diagnostics.add_warning(f"instance {instance.name} is in state {instance.state}", detail)
        actual = _state_of(instance)
        fixed = [argument.name for argument in self.ARGUMENTS if argument.change is not Change.IN_PLACE]
        actual |= {name: current[name] for name in (*fixed, "unrecorded") if current[name] is not None}
        if actual["pin"] and current["pin"]:
            actual["pin"] = current["pin"]
        return self.refreshed(current, actual)

    def _find(self, state: State) -> Instance | None:
        client = self.connection.client
        try:
            instance = client.instances.get(state["id"])
        except NotFound:
            if client.namespace == SYSTEM or state["namespace"] in {None, client.namespace}:
                return None
            # To a tenant, another namespace's instance looks like a deleted one.
            message = f"instance {state['name']} belongs to the namespace {state['namespace']}"
            raise Problem(message, f"the provider is logged in to {client.namespace}, which cannot see it") from None
        return None if instance.state == "deleted" else instance

    @reporting
    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        instances = self.connection.client.instances
        instance = instances.get(current["id"])
        has_new_pin = planned["pin"] not in {"", current["pin"]}
        if has_new_pin and instance.node not in {None, planned["pin"]}:  # an update moves no guest
            accepted = instances.migrate(instance, node=planned["pin"])
            warn(ctx.diagnostics, accepted.warnings)
            instance = self._wait(accepted)
        changes = update_body(current, planned)
        if changes:  # before the resize, whose migration obeys the new rules
            instance = instances.update(instance, **changes)
            warn(ctx.diagnostics, instance.warnings)
        amounts = {name: planned[name] for name in Size._fields if planned[name] != current[name]}
        if amounts:
            accepted = instances.resize(instance, **amounts)
            warn(ctx.diagnostics, accepted.warnings)
            instance = self._wait(accepted)
            if instance.pending_resize:
                summary = f"instance {instance.name} gets all of its new size at its next start"
                ctx.diagnostics.add_warning(summary, f"fleet instance reboot {instance.uuid}")
        return applied(planned, _state_of(instance))

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        instance = self._find(current)
        if instance is not None:
            self._wait(self.connection.client.instances.delete(instance))

    @reporting
    def import_(self, ctx: ImportContext, id: str) -> State:  # noqa: A002 - the name in `tf`
        """Take a uuid, NAME or NAMESPACE/NAME."""
        instances = self.connection.client.instances
        namespace, _, name = id.rpartition("/")
        instance = instances.find(name, namespace=namespace or None) if namespace else instances.get(name)
        if instance is None or instance.state == "deleted":
            raise Problem(f"no such instance: {id}", "List them: fleet instance list")
        state = _state_of(instance)
        unrecorded = {name for name in MAY_LACK.get(instance.origin, ()) if not state[name]}
        if instance.snapshot:  # fleet has its uuid, but a configuration may have its name
            unrecorded.add("snapshot")
        if unrecorded:
            summary = f"fleet cannot compare these arguments of {instance.name}: {', '.join(sorted(unrecorded))}"
            ctx.diagnostics.add_warning(summary, "No value of them plans a change. To apply one, use -replace.")
        return state | {"unrecorded": sorted(unrecorded)}

    def _wait(self, accepted: Accepted) -> Instance:
        return accepted.wait(self.connection.wait_seconds, self.connection.end_if_interrupted)


def _state_of(instance: Instance) -> State:
    return arguments_of(instance.raw) | {
        "id": instance.uuid,
        "state": instance.state,
        "node": instance.node,
        "addresses": instance.known_addresses,
        "mac_addresses": instance.mac_addresses,
        "ports": instance.ports,
        "unrecorded": [],
    }


def _require_possible(prior: State, plan: Plan) -> None:
    """An unknown value passes. Terraform plans it again before it applies it."""
    problems = []
    for argument in plan.changed:
        old = prior[argument.name]
        new = plan.state[argument.name]
        if old is None or not is_known(new):
            continue
        if argument.change is Change.REFUSED:
            message = f"an existing instance cannot change from {old!r} to {new!r}"
        elif argument.name == "disk_gb" and new < old:
            message = f"the disk has {old} GiB and cannot shrink to {new}, because that would delete data"
        else:
            continue
        remedy = f"keep {old!r}, or have the instance replaced: {program()} taint ADDRESS"
        problems.append({"field": argument.name, "message": f"{message}; {remedy}"})
    if problems:
        raise refusal_of(problems)


def _may_migrate(name: str, prior: State, planned: State) -> bool:
    new: Any = planned[name]
    if name in Size._fields:
        return not is_known(new) or prior[name] is None or bool(new > prior[name])
    return name == "pin" and new != ""
