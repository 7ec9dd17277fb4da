"""`fleet_instance`. A read takes over only what can really change, so that fleet's own work is no drift.

| what happens | the state |
|---|---|
| a migration, an evacuation, a stop, a dead node | only outputs change |
| a pin moves with its instance | keeps the configured pin |
| a forced update sets a pin that does not hold | has that pin |
| a resize waits for the next start | has its target |
| a rebuilt ledger lacks the image, the snapshot or the user data | keeps them: they never change for one uuid |
| the same, at an import | lists them in `unrecorded`, and no value of them plans a change |

Terraform destroys before it learns unknown values, and an update cannot become a replacement during the apply. So an
unknown value plans an update. If it turns out to differ, the apply stops, and the next plan has the replacement.
"""

import json
from contextlib import suppress
from typing import Any, Final

from tf.iface import CreateContext, DeleteContext, ImportContext, ReadContext, UpdateContext, UpgradeContext
from tf.types import Unknown
from tf.utils import Diagnostics

from fleet.client import Accepted, ApiError, ConstraintsBroken, Instance, NameTaken, NotFound, WaitFailed, waiting
from fleet.model.custom_resources import without_zeros
from fleet.model.disks import ROOT
from fleet.model.guest_devices import GuestFirmware
from fleet.model.input_errors import refusal_of
from fleet.model.instances.sizes import Size
from fleet.model.request import InstanceRequest, PlacementRequest
from fleet.model.virtual_hardware import changed_drives
from fleet.terraform import data_disks, instance_arguments, interfaces, protection, virtual_hardware
from fleet.terraform.attributes import TEXT, TEXT_MAP, TEXTS, Argument, Change, State, is_known, output, without_nulls
from fleet.terraform.instance_arguments import DIGEST, HARDWARE, arguments_of, request_body, update_body
from fleet.terraform.problems import Problem, exists_already, program, report, reporting, warn
from fleet.terraform.resource import FleetResource, Plan, applied

MAY_LACK: Final = {
    "rebuilt": ("image", "snapshot", "user_data"),
    "adopted": ("image", "snapshot", "user_data", "ssh_keys", "networks", "fixed_addresses"),
}
"""What fleet may not know of an instance, by its origin."""

CONSTRAINTS: Final = ("node_labels", "placement_rules", "affinity")
ABOUT_NEIGHBOURS: Final = ("tags", "placement_rules", "affinity")
OUTPUTS_OF_NODE: Final = ("node", "ports")
TROUBLED_STATES: Final = frozenset({"lost", "error", "deleting"})


class InstanceResource(FleetResource):
    NAME = "instance"
    ARGUMENTS = instance_arguments.ARGUMENTS
    OUTPUTS = (
        output("id", TEXT, "The uuid"),
        output("state", TEXT, "Such as `running`, `stopped` or `lost`"),
        output("node", TEXT, "The node that it is on"),
        output("addresses", TEXTS, "The automatic ones; then those that its node has seen, or else its fixed ones"),
        output("mac_addresses", TEXTS, "Of its interfaces, in order"),
        output("ports", TEXT_MAP, "Forwarded ports, such as `22`: `127.0.0.1:40001`"),
        output("protected_by", TEXT, "`admin` or `owner`; only the admin lifts the admin's protection"),
        output("unrecorded", TEXTS, "The arguments that fleet did not know at the import; they plan no change"),
    )

    def upgrade(self, ctx: UpgradeContext, version: int, old: State) -> State:
        return super().upgrade(ctx, version, old) | {"unrecorded": old.get("unrecorded") or []}

    def check(self, config: State) -> None:
        instance_arguments.check(config, PlacementRequest)  # it allows an existing instance to outgrow its maxima

    def check_create(self, config: State, private: bytes) -> None:
        if private:
            protection.require_unprotected(self.connection, json.loads(private), "replace it")
        else:
            protection.require_no_protected_namesake(self.connection, config)

    def check_destroy(self, prior: State) -> None:
        forget = f"To keep it outside this configuration: {program()} state rm ADDRESS"
        moved = "If only its address has changed, add a moved block."
        protection.require_unprotected(self.connection, prior, "destroy it", forget, moved)

    def destroy_warnings(self, prior: State) -> list[str]:
        if not self.connection.is_open:
            return []
        with suppress(ApiError):  # it is gone, or the key can only read
            warnings = self.connection.client.instances.preview_delete(prior["id"])
            return [f"instance {prior['name']}: {warning}" for warning in warnings]
        return []

    def plan_create(self, config: State) -> Plan:
        instance_arguments.check(config, InstanceRequest)
        virtual_hardware.check_create(config)
        plan = super().plan_create(config)
        plan.state["unrecorded"] = []
        return plan

    def plan_update(self, prior: State, config: State) -> Plan:
        plan = super().plan_update(prior, config)
        plan.private = json.dumps({name: prior[name] for name in ("id", "name", "protected")}).encode()
        if plan.state["protected"] is not prior["protected"]:
            plan.state["protected_by"] = Unknown
        if prior["protected"] and plan.state["protected"] is False:
            protection.require_liftable(self.connection, prior)
        if "fixed_addresses" in plan.replaced_by and _keeps_interfaces(prior, plan.state):
            plan.replaced_by.remove("fixed_addresses")
        undecided = [name for name in plan.replaced_by if not is_known(config[name])]
        plan.replaced_by = [name for name in plan.replaced_by if name not in undecided]
        if plan.replaced_by:
            action = f"replace it for its new {', '.join(plan.replaced_by)}"
            protection.require_unprotected(self.connection, prior, action)
            virtual_hardware.require_replaceable(prior, plan)
        if plan.replaced_by and self.connection.is_applying():
            raise Problem(
                f"instance {prior['name']} must be replaced for its new {', '.join(plan.replaced_by)}",
                "The plan did not know the value, so the instance is untouched. Apply again to replace it.",
                "If the value is unknown in every plan, add -replace=ADDRESS.",
            )
        if plan.replaced_by:
            if lost := data_disks.describe(data_disks.disks_of(prior["data_disks"]).values()):
                summary = f"the replacement of instance {prior['name']} destroys all data on {lost}"
                plan.warnings[summary] = f"To keep a copy: fleet snapshot create {prior['id']} --wait"
            return plan
        if undecided:
            summary = f"only the apply will know {', '.join(undecided)} of instance {prior['name']}"
            plan.warnings[summary] = "If it differs, an update stops with an error, and the next plan is a replacement."
        _require_possible(prior, plan)
        data_disks.require_possible(prior, plan.state)
        self._plan_networks(prior, plan)
        _plan_addresses(prior, plan)
        virtual_hardware.plan_drives(prior, config, plan.state)
        virtual_hardware.plan_reset(prior, config, plan)
        if lost := data_disks.describe(data_disks.removed(prior, plan.state)):
            summary = f"instance {prior['name']} loses all data on {lost}"
            plan.warnings[summary] = "The apply deletes each disk that data_disks does not name. That cannot be undone."
        if prior["state"] != "stopped" and _changes_hardware(prior, plan.state):
            summary = f"instance {prior['name']} must be stopped to change its cores or huge pages"
            plan.warnings[summary] = (
                f"Otherwise the apply fails and leaves it as it is: fleet instance stop {prior['id']}"
            )
        if any(_may_migrate(argument.name, prior, plan.state) for argument in plan.changed):
            plan.state |= dict.fromkeys(OUTPUTS_OF_NODE, Unknown)
        return plan

    def is_changed(self, argument: Argument, prior: State, config: State) -> bool:
        if argument.name in prior["unrecorded"]:
            return False
        if argument.name == "user_data" and config["user_data"] is None:
            # It was removed, unless the instance was imported: its owner may not have the user data any more.
            return bool(prior["user_data"]) and not DIGEST.fullmatch(prior["user_data"])
        if argument.name == "data_disks" and _are_known(prior["data_disks"], config["data_disks"]):
            present = data_disks.disks_of(prior["data_disks"])
            return data_disks.wanted_disks(config["data_disks"], present) != present
        if argument.name == "arch" and config["arch"] is None and virtual_hardware.has_blank_disk(prior):
            return False  # an import has read it, and it came from the first CD-ROM
        is_changed = super().is_changed(argument, prior, config)
        if is_changed and argument.name == "firmware" and not prior["firmware"]:
            return not self._boots_with(prior, config["firmware"])
        if is_changed and argument.name == "networks" and without_nulls(argument.wanted(config)) == []:
            return not self._is_on(prior, [])
        return is_changed

    def _boots_with(self, prior: State, firmware: Any) -> bool:
        instance = self._find(prior) if self.connection.is_open and is_known(firmware) else None
        return instance is not None and self.connection.client.images.firmware_of(instance) == firmware

    def _plan_networks(self, prior: State, plan: Plan) -> None:
        """A network's other name is an update too: this apply may create that name, and its plan must stay the same."""
        wanted = plan.state["networks"]
        if wanted == prior["networks"] or self._is_on(prior, wanted):
            return
        plan.state |= dict.fromkeys(("addresses", "mac_addresses"), Unknown)
        if prior["state"] != "stopped":
            summary = f"instance {prior['name']} must be stopped if it joins or leaves a network"
            plan.warnings[summary] = f"Otherwise the apply fails: fleet instance stop {prior['id']} --wait"

    def _is_on(self, prior: State, networks: Any) -> bool:
        instance = self._find(prior) if self.connection.is_open and is_known(networks) else None
        if instance is None:
            return False
        shown = self.connection.client.networks.as_shown_by(instance, {"networks": without_nulls(networks)})
        return bool(instance.networks == shown["networks"])

    @reporting
    def create(self, ctx: CreateContext, planned: State) -> State:
        instances = self.connection.client.instances
        self._require_disks_of_snapshot(planned)
        try:
            accepted = instances.create(**request_body(planned))
        except NameTaken as refusal:
            raise exists_already(refusal, str(refusal.instance_uuid)) from None
        warn(ctx.diagnostics, accepted.warnings)
        try:
            instance = self._finish_create(accepted, planned)
        except Exception as error:  # noqa: BLE001 - whatever has failed, Terraform must learn the uuid
            stored = f"The instance {accepted.uuid} is in the state as tainted, so the next apply replaces it."
            report(ctx.diagnostics, error, stored, f"To keep it, run: {program()} untaint ADDRESS")
            return applied(planned, {"id": accepted.uuid})
        return applied(planned, _state_of(instance))

    def _require_disks_of_snapshot(self, planned: State) -> None:
        """A create brings all disks of its snapshot, and the next apply would delete those that are not named."""
        if not planned["snapshot"] or planned["data_disks"] is Unknown:
            return
        client = self.connection.client
        namespace = client.namespace if planned["namespace"] is Unknown else planned["namespace"]
        snapshot = client.snapshots.get(planned["snapshot"], namespace=namespace)
        named = {ROOT, *data_disks.disks_of(planned["data_disks"])}
        unnamed = [disk.name for disk in (*snapshot.disks, *snapshot.left_out) if disk.name not in named]
        if unnamed:
            message = f"data_disks lacks these disks of snapshot {snapshot.name}: {', '.join(unnamed)}"
            raise Problem(message, "Name them all, or leave data_disks out.")

    def _finish_create(self, accepted: Accepted, planned: State) -> Instance:
        client = self.connection.client
        on_poll = self.connection.interruption.end_wait
        seconds = self.connection.wait_seconds or waiting.WAIT_SECONDS
        if accepted.state == "pending":  # `Accepted.wait` could not be interrupted during this part
            waiting.for_node(client, accepted.uuid, planned["wait_for_capacity_seconds"] + seconds, on_poll)
        instance = self._wait(accepted)
        if planned["wait_for_address"]:
            instance = waiting.for_address(client, accepted.uuid, seconds, on_poll)
        filtering = {name: without_nulls(planned[name]) for name in interfaces.NAMES if planned[name]}
        if filtering:
            instance = client.instances.update(instance, **filtering)
        if planned["protected"]:  # last, so that an instance whose create has failed can be replaced
            instance = client.instances.update(instance, protected=True)
        return instance

    @reporting
    def read(self, ctx: ReadContext, current: State) -> State | None:
        self.connection.has_refreshed = True
        instance = self._find(current)
        if instance is None:
            return None
        if instance.state in TROUBLED_STATES:
            detail = f"That alone plans no change. To see why: fleet instance events {instance.uuid}"
            ctx.diagnostics.add_warning(f"instance {instance.name} is in state {instance.state}", detail)
        actual = _state_of(instance)
        fixed = [argument.name for argument in self.ARGUMENTS if argument.change is not Change.IN_PLACE]
        actual |= {name: current[name] for name in (*fixed, "networks", "unrecorded") if current[name] is not None}
        if any(current[name] for name in interfaces.NAMES):
            actual |= interfaces.actual(instance, current, self.connection.client.networks.node_networks())
        if actual["pin"] and instance.node not in {None, actual["pin"]}:
            summary = f"instance {instance.name} is pinned to {actual['pin']}, but is on {instance.node}"
            ctx.diagnostics.add_warning(summary, f"To move it there: fleet instance migrate {instance.uuid}")
        elif actual["pin"] and current["pin"]:
            actual["pin"] = current["pin"]
        return self.refreshed(current, actual)

    def _find(self, state: State) -> Instance | None:
        client = self.connection.client
        try:
            instance = client.instances.get(state["id"])
        except NotFound:
            # An instance that the key cannot see looks like a deleted one, and must not leave the state.
            caller = client.permissions()
            if not caller.admin and state["namespace"] not in {None, client.namespace}:
                message = f"instance {state['name']} belongs to the namespace {state['namespace']}"
                raise Problem(message, f"the provider's key in {client.namespace} cannot see it") from None
            if caller.tag is not None:
                message = f"instance {state['name']} is deleted, or lacks the tag {caller.tag}"
                raise Problem(message, "the provider's key is limited to that tag; use one without a tag") from None
            return None
        return None if instance.state == "deleted" else instance

    @reporting
    def update(self, ctx: UpdateContext, current: State, planned: State) -> State:
        """What shrinks goes first, so that it fits where it moves. What grows goes last, and obeys the new rules."""
        diagnostics = ctx.diagnostics
        instance = self.connection.client.instances.get(current["id"])
        if data_disks.removed(current, planned):
            data_disks.require_pools(planned, self.connection.client.storage_pools())
        amounts = {name: planned[name] for name in Size._fields if planned[name] != current[name]}
        smaller = {name: amount for name, amount in amounts.items() if amount < (current[name] or 0)}
        larger = {name: amount for name, amount in amounts.items() if name not in smaller}
        fewer, more = _resource_changes(current, planned)
        if _changes_hardware(current, planned):
            # One request, before all else: the memory must match the page size, and a refusal must change nothing.
            smaller = amounts | {name: planned[name] for name in HARDWARE}
            fewer |= more
            larger = {}
            more = {}
        instance = self._resize(diagnostics, instance, smaller, fewer)
        instance = self._remove_disks(instance, current, planned)
        has_new_pin = planned["pin"] not in {"", current["pin"]}
        if has_new_pin and instance.node not in {None, planned["pin"]}:
            instance = self._move_to_pin(diagnostics, instance, current, planned)
        if planned["node"] is Unknown and not planned["pin"]:
            with self.connection.choosing_a_node:  # of two instances that must part, only one has to move
                instance = self._change_or_move(diagnostics, instance, current, planned)
        else:
            instance = self._change(diagnostics, instance, update_body(current, planned))
        instance = self._move_disks(diagnostics, instance, current, planned)
        instance = self._resize(diagnostics, instance, larger, more)
        if planned["data_disks"] != current["data_disks"]:
            instance = self._provide_disks(diagnostics, instance, planned)
        instance = self._change_devices(diagnostics, instance, current, planned)
        if amounts and instance.pending_resize:
            summary = f"instance {instance.name} gets all of its new size at its next start"
            diagnostics.add_warning(summary, f"fleet instance reboot {instance.uuid}")
        return applied(planned, _state_of(instance))

    def _remove_disks(self, instance: Instance, current: State, planned: State) -> Instance:
        """Remove only what the plan has shown. A disk that was added since then stays."""
        instances = self.connection.client.instances
        shown = {disk.name for disk in data_disks.removed(current, planned)}
        names = [disk.name for disk in instance.data_disks if disk.name in shown]
        if names and current["protected"] and not planned["protected"]:
            instances.update(instance, protected=False)
        for name in names:
            instance = self._wait(instances.remove_disk(instance, name))
        return instance

    def _move_disks(self, diagnostics: Diagnostics, instance: Instance, current: State, planned: State) -> Instance:
        pools = {}
        if is_known(planned["pool"]) and planned["pool"] not in {None, current["pool"]}:
            pools[ROOT] = planned["pool"]
        if planned["data_disks"] != current["data_disks"]:
            present = data_disks.disks_of(_state_of(instance)["data_disks"])
            for name, disk in data_disks.wanted_disks(planned["data_disks"], present).items():
                if name in present and disk.pool != present[name].pool:
                    pools[name] = disk.pool
        for name, pool in pools.items():
            change = self.connection.client.instances.move_disk(instance, name, pool=pool)
            warn(diagnostics, change.warnings)
            instance = self._wait(change)
        return instance

    def _provide_disks(self, diagnostics: Diagnostics, instance: Instance, planned: State) -> Instance:
        instances = self.connection.client.instances
        present = data_disks.disks_of(_state_of(instance)["data_disks"])
        for name, disk in data_disks.wanted_disks(planned["data_disks"], present).items():
            if name not in present:
                change = instances.add_disk(instance, **data_disks.request_of(disk))
            elif disk != present[name]:
                change = instances.update_disk(instance, name, size_gb=disk.size_gb, snapshot=disk.snapshot)
            else:
                continue
            warn(diagnostics, change.warnings)
            instance = self._wait(change)
            if change.needs_restart():
                summary = f"instance {instance.name} gets the disk {name} at its next start"
                diagnostics.add_warning(summary, f"fleet instance reboot {instance.uuid}")
        return instance

    def _change_devices(self, diagnostics: Diagnostics, instance: Instance, current: State, planned: State) -> Instance:
        """The CD-ROMs go first, because only empty drives can be taken away."""
        instances = self.connection.client.instances
        if planned["cdroms"] != current["cdroms"]:
            wanted = virtual_hardware.cdroms_of(planned["cdroms"])
            for drive, name in changed_drives(instance.cdroms, wanted).items():
                accepted: Accepted
                if name:
                    accepted = instances.insert_cdrom(instance, name, drive=drive)
                else:
                    accepted = instances.eject_cdrom(instance, drive=drive)
                warn(diagnostics, accepted.warnings)
                instance = self._wait_and_warn(diagnostics, accepted)
        changes = virtual_hardware.changes(virtual_hardware.actual(instance.raw), current, planned)
        body: dict[str, Any] = {"virtual_hardware": changes} if changes else {}
        if changes.get("firmware") == GuestFirmware.SECURE:
            body["reset_variables"] = planned["reset_variables"]
        return self._change(diagnostics, instance, body)

    def _move_to_pin(self, diagnostics: Diagnostics, instance: Instance, current: State, planned: State) -> Instance:
        """A named destination overrides all rules. A break is only a warning: its neighbours may be about to move."""
        instance = self._migrate(diagnostics, instance, planned["pin"])
        arrived = current | {name: planned[name] for name in ABOUT_NEIGHBOURS}
        return self._change(diagnostics, instance, update_body(current, arrived), force=True)

    def _change_or_move(self, diagnostics: Diagnostics, instance: Instance, current: State, planned: State) -> Instance:
        """An update moves no guest, and a migration obeys the stored constraints. So these are stored by force."""
        instances = self.connection.client.instances
        changes = update_body(current, planned)
        try:
            return self._change(diagnostics, instance, changes)
        except ConstraintsBroken as refusal:
            breaks_its_own = any(broken["instance"] == instance.uuid for broken in refusal.problem["broken"])
            if not breaks_its_own and not current["pin"]:
                raise
        before = _state_of(instance)
        leaving = before | {name: planned[name] for name in ("pin", "tags", *CONSTRAINTS)}
        instances.update(instance, force=True, **update_body(before, leaving))
        try:
            instance = self._migrate(diagnostics, instance, None)
        except (ApiError, WaitFailed):  # it stays, and the next plan must show the change again
            instances.update(instance, force=True, **update_body(leaving, before))
            raise
        return self._change(diagnostics, instance, changes)

    def _change(
        self, diagnostics: Diagnostics, instance: Instance, changes: dict[str, Any], *, force: bool = False
    ) -> Instance:
        if not changes:
            return instance
        updated = self.connection.client.instances.update(instance, force=force, **changes)
        warn(diagnostics, updated.warnings)
        return updated

    def _migrate(self, diagnostics: Diagnostics, instance: Instance, node: str | None) -> Instance:
        bandwidth_mb = self.connection.migration_bandwidth_mb
        accepted = self.connection.client.instances.migrate(instance, node=node, bandwidth_mb=bandwidth_mb)
        warn(diagnostics, accepted.warnings)
        return self._wait_and_warn(diagnostics, accepted)

    def _resize(
        self, diagnostics: Diagnostics, instance: Instance, amounts: dict[str, Any], resources: dict[str, int | None]
    ) -> Instance:
        if not amounts and not resources:
            return instance
        accepted = self.connection.client.instances.resize(instance, custom_resources=resources or None, **amounts)
        warn(diagnostics, accepted.warnings)
        return self._wait_and_warn(diagnostics, accepted)

    @reporting
    def delete(self, ctx: DeleteContext, current: State) -> None:
        instance = self._find(current)
        if instance is not None:
            deleting = self.connection.client.instances.delete(instance)
            warn(ctx.diagnostics, deleting.warnings)
            self._wait(deleting)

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

    def _wait_and_warn(self, diagnostics: Diagnostics, accepted: Accepted) -> Instance:
        instance = self._wait(accepted)
        if accepted.operation is not None:
            warn(diagnostics, accepted.operation.warnings)
        return instance

    def _wait(self, accepted: Accepted) -> Instance:
        return accepted.wait(self.connection.wait_seconds, self.connection.interruption.end_wait)


def _state_of(instance: Instance) -> State:
    return arguments_of(instance.raw) | {
        "id": instance.uuid,
        "state": instance.state,
        "node": instance.node,
        "addresses": instance.known_addresses,
        "mac_addresses": instance.mac_addresses,
        "ports": instance.ports,
        "protected_by": instance.protected_by,
        "unrecorded": [],
    }


def _keeps_interfaces(prior: State, planned: State) -> bool:
    """Whether each interface that stays keeps its named MAC address, and some fixed address if it has one."""
    if not is_known(planned["fixed_addresses"]):
        return False
    if not is_known(planned["networks"]):
        return True  # the apply plans again
    old, new = _named_on_kept_networks(prior, planned, "addresses")
    loses_all = any(old[name]["addresses"] and not new[name]["addresses"] for name in old)
    return not loses_all and instance_arguments.FIXED_ADDRESSES.is_same(*_named_on_kept_networks(prior, planned, "mac"))


def _plan_addresses(prior: State, plan: Plan) -> None:
    if not _are_known(plan.state["networks"], plan.state["fixed_addresses"]):
        plan.state["addresses"] = Unknown
    elif not instance_arguments.FIXED_ADDRESSES.is_same(*_named_on_kept_networks(prior, plan.state, "addresses")):
        plan.state["addresses"] = Unknown
        if prior["state"] != "stopped":
            summary = f"instance {prior['name']} must be stopped to get another address"
            plan.warnings[summary] = f"Otherwise the apply fails: fleet instance stop {prior['id']} --wait"


def _named_on_kept_networks(prior: State, planned: State, key: str) -> tuple[State, State]:
    """Return `fixed_addresses` before and after, with only this key."""
    kept = set(prior["networks"]).intersection(without_nulls(planned["networks"]))

    def named(fixed_addresses: State) -> State:
        return {name: {key: (fixed_addresses.get(name) or {}).get(key)} for name in kept}

    return named(prior["fixed_addresses"]), named(planned["fixed_addresses"])


def _are_known(*values: Any) -> bool:
    return all(value is not None and is_known(value) for value in values)


def _resource_changes(prior: State, planned: State) -> tuple[dict[str, int | None], dict[str, int | None]]:
    """Return the new amounts of the custom resources that shrink, and of those that grow."""
    old = without_zeros(prior["custom_resources"])
    new = without_zeros(planned["custom_resources"])
    fewer = {name: new.get(name) for name, amount in old.items() if new.get(name, 0) < amount}
    return fewer, {name: amount for name, amount in new.items() if amount > old.get(name, 0)}


def _changes_hardware(prior: State, planned: State) -> bool:
    names = [*HARDWARE]
    if any(prior[name] for name in HARDWARE):
        names += ["cpus", "memory_mb"]
    return any(planned[name] != prior[name] for name in names)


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
        elif argument.name == "networks" and not without_nulls(new):
            message = "an existing instance returns to its node's first network only if you name that"
        else:
            continue
        remedy = f"keep {old!r}, or have the instance replaced: {program()} taint ADDRESS"
        problems.append({"field": argument.name, "message": f"{message}; {remedy}"})
    if problems:
        raise refusal_of(problems)


def _may_migrate(name: str, prior: State, planned: State) -> bool:
    new: Any = planned[name]
    if name == "custom_resources":
        return not is_known(new) or bool(_resource_changes(prior, planned)[1])
    if name in Size._fields:
        return not is_known(new) or prior[name] is None or bool(new > prior[name])
    return name in {"pin", *HARDWARE} or (name in CONSTRAINTS and planned["pin"] == "")
