"""`fleet.cloud.instance`."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Final

from ansible_collections.fleet.cloud.plugins.plugin_utils import (
    instance_disks,
    instance_options,
    instance_replacement,
    instance_virtual_hardware,
)
from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.instance_checks import (
    BEING_CREATED,
    after_delete,
    settled,
    try_create,
    try_delete,
    try_resize,
)
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun, merge_patch

from fleet.client import Accepted, DiskChange, Instance, NameTaken, NotFound, WaitError, goals
from fleet.model.disks import ROOT, Disk
from fleet.model.lifecycle import OperationKind
from fleet.model.virtual_hardware import changed_drives

HALTED: Final = frozenset({"sleeping", "paused"})


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        options = run.options
        if not (options["name"] or options["uuid"]):
            raise CannotApply("one of name and uuid is required")
        if options["uuid"] and options["replace"]:
            raise CannotApply("replace cannot be combined with uuid, because the replacement gets another one")
        with run.alone("instance", run.namespace, options["uuid"] or options["name"]):
            try:
                instance = _converge(run)
            except WaitError as error:  # a `rescue` may want to read its console, or to delete it
                left = run.client.instances.get(error.uuid)
                if left.state != "deleted":
                    run.result["instance"] = left.raw
                raise
        run.result["instance"] = instance and instance.raw


def _converge(run: ModuleRun) -> Instance | None:
    instance = _find(run)
    if run.options["state"] == "absent":
        if instance is not None:
            _delete(run, instance)
        return instance if run.is_check else None

    if instance is not None:
        instance = after_delete(run, instance)
    if instance is None:
        return _create(run)
    return _change(run, instance)


def _find(run: ModuleRun) -> Instance | None:
    options = run.options
    instances = run.client.instances
    try:
        if options["uuid"]:
            found = instances.get(options["uuid"])
            is_meant = found.uuid == options["uuid"].lower() and options["namespace"] in {None, found.namespace}
            return found if is_meant and found.state != "deleted" else None
        instance = instances.find(options["name"], namespace=run.namespace)
    except NotFound:  # the uuid, or the namespace
        return None
    if instance is not None and not options["replace"] and options["state"] != "absent":
        return instance
    old = instance_replacement.unfinished(run)
    if old is None:
        return instance
    run.record({"unfinished_replacement_of": old.uuid}, {})
    return (instance or old) if run.is_check else instance_replacement.finish(run, old, instance)


def _delete(run: ModuleRun, instance: Instance) -> None:
    if instance.protected:
        raise CannotApply(f"instance {instance.name} is protected", "a task with `protected: false` allows the delete")
    deleting = None
    if run.is_check:
        try_delete(run, instance)
    else:
        with suppress(NotFound):  # another playbook was faster
            deleting = run.client.instances.delete(instance)  # this joins a delete that has begun
            run.warn(*deleting.warnings)
    if instance.state != "deleting":
        run.record({"name": instance.name, "uuid": instance.uuid, "state": instance.state}, {"state": "absent"})
    if deleting is not None and run.options["wait"]:
        deleting.wait(run.options["wait_seconds"])


def _create(run: ModuleRun) -> Instance | None:
    if run.options["uuid"]:
        raise CannotApply(f"no instance has the uuid {run.options['uuid']}", "leave out uuid to create one")
    run.require("cpus", "memory_mb", purpose=f"instance {run.options['name']} does not exist, and a create")
    request = instance_options.new_request(run)
    stays_off = run.options["state"] == "stopped" or (run.options["state"] == "present" and run.options["stopped"])
    described = instance_options.shown(request) | {"state": "stopped" if stays_off else "running"}
    if run.is_check:
        try_create(run, request)
        run.record({"state": "absent"}, described | run.given("protected"))
        return None
    try:
        created = run.client.instances.create(**request)
    except NameTaken as taken:  # another playbook was faster
        return _change(run, run.client.instances.get(taken.instance_uuid or request["name"]))
    run.record({"state": "absent"}, described)
    steps = _Steps(run, run.client.instances.get(created.uuid), is_new=True)
    steps.started(created)
    return steps.apply()


def _change(run: ModuleRun, instance: Instance) -> Instance:
    """Refuse what can be foreseen before anything changes."""
    run.result["instance"] = instance.raw
    network_options = run.given("networks", "fixed_addresses")
    if network_options:
        run.options = {**run.options, **run.client.networks.as_shown_by(instance, network_options)}
    before, after = instance_options.fixed_differences(run, instance)
    if after and run.options["replace"]:
        successor = instance_replacement.replace(run, instance)
        run.record({**before, "uuid": instance.uuid}, {**after, "uuid": "(new)" if run.is_check else successor.uuid})
        return instance if run.is_check else _Steps(run, successor, is_new=True).apply()
    changes_networks = bool(after.get("networks")) and after.keys() <= {"networks", "fixed_addresses"}
    changes_named = after.keys() == {"fixed_addresses"} and instance_options.keeps_interfaces(before, after)
    needs_stop = changes_networks or (changes_named and not instance_options.keeps_addresses(before, after))
    if needs_stop and "stopped" not in {instance.state, run.options["state"]}:
        subject = "networks" if changes_networks else "addresses"
        message = f"instance {instance.name} differs in {subject}, which can change only while it is stopped"
        raise CannotApply(message, "add `state: stopped`, and start it in a further task")
    if after and not (changes_networks or changes_named):
        names = ", ".join(name.removesuffix("_sha256") for name in after)
        message = f"instance {instance.name} differs in {names}, which cannot change in place"
        raise CannotApply(message, "leave that out, or add `replace: true`, which deletes the instance with its disks")
    if instance.state == "error":
        message = f"instance {instance.name} is in error: {instance.error}"
        raise CannotApply(message, f"fleet instance events {instance.uuid}", "`state: absent` deletes it")
    disk_gb = instance_options.size_of(instance)["disk_gb"]
    if run.options["disk_gb"] is not None and run.options["disk_gb"] < disk_gb and not instance.external:
        raise CannotApply(f"the disk of instance {instance.name} has {disk_gb} GiB, and cannot shrink")
    if instance.state == "lost":
        run.warn(f"instance {instance.name} is lost, because its node is dead")
    interfaces = {}
    if changes_networks:
        interfaces = run.given("networks", "fixed_addresses")
    if changes_named:  # an empty entry takes back what was named
        unnamed: dict[str, dict[str, object]] = {name: {} for name in instance.fixed_addresses}
        interfaces = {"fixed_addresses": unnamed | run.options["fixed_addresses"]}
    return _Steps(run, instance, is_new=False).apply(interfaces, needs_stop=needs_stop)


class _Steps:
    """The changes in place. Each waits for the operation before it, so `wait: false` skips only the last wait."""

    def __init__(self, run: ModuleRun, instance: Instance, *, is_new: bool) -> None:
        self._run = run
        self._options = run.options
        self._instances = run.client.instances
        self._instance = instance
        self._disks = instance_disks.present(instance)
        self._is_new = is_new
        self._operation: Accepted | None = None
        self._wait_seconds = 0  # for that operation

    def apply(self, interfaces: dict[str, object] | None = None, *, needs_stop: bool = False) -> Instance:
        """`interfaces` has the `networks` and `fixed_addresses` that are to change."""
        disks = instance_disks.wanted(self._run, self._instance)  # first, so that a refusal changes nothing
        cdroms = instance_virtual_hardware.wanted_cdroms(self._run, self._instance)
        drives = changed_drives(self._instance.cdroms, cdroms)
        instance_virtual_hardware.require_cdroms(self._run, drives.values())
        migrates = self._migrate()
        # A protected instance would refuse the removal of a disk.
        protects_last = bool(self._options["protected"] and self._disks.keys() - disks.keys())
        self._update(migrates=migrates, protects_last=protects_last)
        # A sleeping or paused guest cannot be resized, and one that starts or reboots last gets its whole new size.
        powers_first = self._options["state"] == "stopped" or self._instance.state in HALTED
        if powers_first:
            self._power()
        self._change_interfaces(interfaces or {}, needs_stop=needs_stop)
        self._move_root()  # before it grows, because only its new pool may have room
        self._resize()
        self._remove_disks(disks)
        self._provide_disks(disks)
        self._change_cdroms(drives, cdroms)
        self._change_devices()
        if not powers_first:
            self._power()
        if protects_last:
            self._protect()
        if self._run.is_check:
            return self._instance

        waits = self._options["wait"] or self._options["wait_for_address"]
        if waits:
            self._await_operation()
        instance = self._instances.get(self._instance)
        if waits:
            self._require_goal(instance, powers_last=not powers_first)
        if self._options["wait_for_address"] and instance.state == "running" and "22" not in instance.ports:
            instance = self._instances.wait_for_address(instance, self._options["wait_seconds"])
        if instance.pending_resize and self._run.given(*instance_options.SIZES):
            self._run.warn(f"instance {instance.name} gets its new size at its next start; `state: rebooted` does that")
        return instance

    def _require_goal(self, instance: Instance, *, powers_last: bool) -> None:
        """The last known state may have needed no operation, so no wait has checked it."""
        wanted = self._options["state"]
        if wanted == "stopped":
            goals.require_stopped(instance)
        elif wanted != "present":
            goals.require_running(instance)
        if wanted == "rebooted" and powers_last and self._run.given(*instance_options.SIZES):
            goals.require_new_size(instance)

    def started(self, operation: Accepted, shutdown_seconds: int = 0) -> None:
        self._run.warn(*operation.warnings)
        self._operation = operation
        self._wait_seconds = self._options["wait_seconds"] + shutdown_seconds

    def _await_operation(self) -> None:
        if self._operation is not None:
            self._instance = self._operation.wait(self._wait_seconds)
            result = self._operation.operation
            if result is not None and result.power_cut:
                self._run.result["power_cut"] = True
            if result is not None:
                self._run.warn(*(f"instance {self._instance.name}: {warning}" for warning in result.warnings))
            if isinstance(self._operation, DiskChange) and self._operation.needs_restart():
                name = self._instance.name
                medium = "CD-ROM" if result and result.kind == OperationKind.CHANGE_DISC else "disk"
                self._run.warn(f"instance {name} gets its new {medium} at its next start; `state: rebooted` does that")
            self._operation = None
        elif self._instance.state in BEING_CREATED:
            self._instance = settled(self._run, self._instance)
            goals.require_created(self._instance)

    def _migrate(self) -> bool:
        instance = self._instance
        node = self._options["node"]
        if not node or instance.node in {node, None}:
            return False
        if not self._options["migrate"]:
            if instance_options.has_moved_pin(self._run, instance):
                where = f"instance {instance.name} and its pin are on {instance.node}, not on {node}"
                self._run.warn(f"{where}; `migrate: true` moves it there")
            elif instance.placement.node == node:
                where = f"instance {instance.name} is pinned to {node}, but is on {instance.node}"
                self._run.warn(f"{where}; `migrate: true` moves it there")
            return False
        if self._run.is_check:
            self._run.client.request("POST", f"/instances/{instance.uuid}/migrate", {"node": node, "dry_run": True})
        else:
            self._await_operation()
            bandwidth_mb = self._options["migration_bandwidth_mb"]
            self.started(self._instances.migrate(instance, node=node, bandwidth_mb=bandwidth_mb))
        self._run.record({"node": instance.node}, {"node": node})
        return True

    def _update(self, *, migrates: bool, protects_last: bool) -> None:
        is_check = self._run.is_check
        body = instance_options.update_body(self._run, self._instance)
        if protects_last:
            body.pop("protected", None)
        if not body:
            return
        if migrates and not is_check:  # constraints cannot change during a migration
            self._await_operation()
        force = self._options["force"] or (migrates and is_check)  # the dry run sees it on its old node
        updated = self._instances.update(self._instance, force=force, dry_run=is_check, **body)
        if not (migrates and is_check):
            self._run.warn(*updated.warnings)
        self._run.record(instance_options.changeable(self._instance), instance_options.changeable(updated))
        if "protected_by" in updated.changed:
            self._run.record({"protected_by": self._instance.protected_by}, {"protected_by": updated.protected_by})

    def _change_interfaces(self, interfaces: dict[str, object], *, needs_stop: bool) -> None:
        is_check = self._run.is_check
        body = self._run.given("floating_addresses", "filters") | interfaces
        if not body:
            return
        if not is_check:
            self._await_operation()
        elif needs_stop and self._instance.state != "stopped":  # a dry run would find it running
            self._run.record({"networks": self._instance.networks}, body)
            return
        updated = self._instances.update(self._instance, dry_run=is_check, **body)
        self._run.warn(*updated.warnings)
        if updated.changed:
            self._run.record({"interfaces": self._instance.interfaces}, {"interfaces": updated.interfaces})

    def _resize(self) -> None:
        current = instance_options.size_of(self._instance) | instance_options.hardware_of(self._instance)
        wanted = self._run.given(*current)
        changes = {name: amount for name, amount in wanted.items() if amount != current[name]}
        held = self._instance.custom_resources
        resources = instance_options.wanted_resources(self._run, self._instance)
        if self._is_new or not (changes or resources != held):
            return
        grows = any(changes[name] > current[name] for name in changes)
        grows |= any(amount > held.get(name, 0) for name, amount in resources.items())
        has_hardware = any(current[name] for name in instance_options.HARDWARE)  # then a decrease can be refused too
        body = {**changes, "custom_resources": merge_patch(held, resources) or None}
        if not self._run.is_check:
            self._await_operation()
            self.started(self._instances.resize(self._instance, **body))
        elif self._instance.state not in BEING_CREATED and (grows or has_hardware):
            try_resize(self._run, self._instance, body)
        self._run.record(current | {"custom_resources": held}, current | changes | {"custom_resources": resources})

    def _move_root(self) -> None:
        present = self._instance.pool
        wanted = self._options["pool"]
        if wanted not in {None, present}:
            self._move_disk(ROOT, wanted, can_try=self._instance.state not in BEING_CREATED)
            self._run.record({"pool": present}, {"pool": wanted})

    def _move_disk(self, name: str, pool: str, *, can_try: bool) -> None:
        if not self._run.is_check:
            self._await_operation()
            self.started(self._instances.move_disk(self._instance, name, pool=pool))
        elif can_try:
            self._run.warn(*self._instances.move_disk(self._instance, name, pool=pool, dry_run=True).warnings)

    def _remove_disks(self, wanted: Mapping[str, Disk]) -> None:
        for name in sorted(self._disks.keys() - wanted.keys()):
            if self._run.is_check:
                self._run.warn(f"instance {self._instance.name} would lose all data on disk {name}")
            else:
                self._await_operation()
                self.started(self._instances.remove_disk(self._instance, name))
            self._record_disks({other: disk for other, disk in self._disks.items() if other != name})

    def _provide_disks(self, wanted: Mapping[str, Disk]) -> None:
        # A dry run would not see the room that a removal makes.
        removes = instance_disks.present(self._instance).keys() - wanted.keys()
        can_try = not removes and self._instance.state not in BEING_CREATED
        for name, disk in wanted.items():
            moves = name in self._disks and disk.pool != self._disks[name].pool
            if moves:
                self._move_disk(name, disk.pool, can_try=can_try)
                self._record_disks(self._disks | {name: replace(self._disks[name], pool=disk.pool)})
            if disk == self._disks.get(name):
                continue
            if not self._run.is_check:
                self._await_operation()
                self.started(self._request_disk(disk, dry_run=False))
            elif can_try and not moves:  # a dry run would grow it in its old pool
                self._run.warn(*self._request_disk(disk, dry_run=True).warnings)
            self._record_disks(self._disks | {name: disk})

    def _request_disk(self, disk: Disk, *, dry_run: bool) -> DiskChange:
        if disk.name not in self._disks:
            return self._instances.add_disk(self._instance, dry_run=dry_run, **asdict(disk))
        return self._instances.update_disk(
            self._instance, disk.name, size_gb=disk.size_gb, snapshot=disk.snapshot, dry_run=dry_run
        )

    def _record_disks(self, disks: dict[str, Disk]) -> None:
        self._run.record(instance_disks.shown(self._disks), instance_disks.shown(disks))
        self._disks = disks

    def _change_cdroms(self, drives: Mapping[int, str], cdroms: list[str]) -> None:
        self._run.record({"cdroms": self._instance.cdroms}, {"cdroms": cdroms})
        if self._run.is_check:
            return
        for drive, name in drives.items():
            self._await_operation()
            if name:
                self.started(self._instances.insert_cdrom(self._instance, name, drive=drive))
            else:
                self.started(self._instances.eject_cdrom(self._instance, drive=drive))

    def _change_devices(self) -> None:
        """This follows the CD-ROMs, because only empty drives can be taken away."""
        current = self._instance.virtual_hardware
        changes = instance_virtual_hardware.changes(self._run, self._instance)
        if not changes:
            return
        reset = instance_virtual_hardware.needed_reset(self._run, self._instance, changes)
        if not self._run.is_check:
            self._await_operation()
            self._run.warn(*self._instances.update(self._instance, virtual_hardware=changes, **reset).warnings)
        self._run.record(current, current | changes)

    def _protect(self) -> None:
        if not self._run.is_check:
            self._await_operation()
            self._instances.update(self._instance, protected=True)
        self._run.record({"protected": False}, {"protected": True})

    def _power(self) -> None:
        state = self._instance.state
        if state in BEING_CREATED:
            state = "stopped" if self._options["stopped"] else "running"
        wanted = self._options["state"]
        if wanted in {"present", state} or (wanted == "rebooted" and self._is_new and state == "running"):
            return
        act: Callable[[Instance], Accepted]
        if wanted == "stopped":
            act = partial(self._instances.stop, force=self._options["cut_power"])
        elif state == "running":
            act = partial(self._instances.reboot, hard=self._options["cut_power"])
        elif state == "stopped" and self._options["boot"]:
            act = partial(self._instances.start, boot=self._options["boot"])
        else:
            act = self._instances.start
        if not self._run.is_check:
            self._await_operation()
            accepted = act(self._instance)
            operation = self._run.client.operations.get(accepted.operation_id) if accepted.operation_id else None
            self.started(accepted, operation.shutdown_seconds if operation else 0)
        self._run.record({"state": state}, {"state": wanted})
