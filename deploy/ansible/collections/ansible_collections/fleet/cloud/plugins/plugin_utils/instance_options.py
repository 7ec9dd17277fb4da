"""How the options of `fleet.cloud.instance` compare with an instance. Nothing here calls the API."""

from collections.abc import Mapping
from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils import instance_disks, instance_virtual_hardware
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import (
    CannotApply,
    ModuleRun,
    as_amounts,
    as_text,
    merge_patch,
)
from pydantic import ValidationError

from fleet.client import Instance
from fleet.model.body_problems import problems_of
from fleet.model.custom_resources import without_zeros
from fleet.model.guest import user_data_digest
from fleet.model.input_errors import refusal_of
from fleet.model.rate_limits import LIMIT_FIELDS
from fleet.model.request import InstanceRequest

SIZES: Final = ("cpus", "memory_mb", "disk_gb")
HARDWARE: Final = ("dedicated", "huge_pages_mb")
SETTINGS: Final = (
    "notes",
    "placement_rules",
    "affinity",
    "restart",
    "shutdown_seconds",
    "snapshot_every_seconds",
    "snapshot_keep",
    "snapshot_policy",
    *LIMIT_FIELDS,
)
"""These change in place, and an update takes their whole value."""
ONLY_AT_CREATION: Final = ("snapshot", "strategy", "wait_for_capacity_seconds", "stopped")
WITH_OWN_RULE: Final = (
    *("name", "namespace", "tags", "metadata", "user_data"),
    *("custom_resources", "pool", "data_disks", "cdroms"),
)


def fixed_options(run: ModuleRun) -> list[str]:
    """Any other field of a request cannot change. Nor can `user_data`, of which the API returns only a digest."""
    handled = {*SIZES, *HARDWARE, *SETTINGS, *ONLY_AT_CREATION, *WITH_OWN_RULE}
    return [name for name in InstanceRequest.model_fields if name in run.options and name not in handled]


def size_of(instance: Instance) -> dict[str, int]:
    """Return the size that was last requested, which the guest may have only after its next start."""
    sized = instance.pending_resize.target if instance.pending_resize else instance
    return {name: sized.raw[name] for name in SIZES}


def hardware_of(instance: Instance) -> dict[str, Any]:
    return {name: getattr(instance, name) for name in HARDWARE}


def changeable(instance: Instance) -> dict[str, Any]:
    """Return what an update can change, under the names of the options."""
    return {
        "name": instance.name,
        "tags": instance.tags,
        "metadata": {key: value for key, value in instance.metadata.items() if key != "affinity"},
        "node": instance.placement.node,
        "node_labels": instance.placement.labels,
        "protected": instance.protected,
        **{name: instance.raw[name] for name in SETTINGS},
    }


def new_request(run: ModuleRun, replaced: Instance | None = None) -> dict[str, Any]:
    """Return the body of a create. A replacement takes over what the play leaves out."""
    fixed = fixed_options(run)
    values: dict[str, Any] = {}
    if replaced is not None:
        former = size_of(replaced) | changeable(replaced)
        former |= {name: replaced.raw.get(name) for name in (*fixed, "strategy")}
        values = {name: value for name, value in former.items() if value and name != "protected"}
        values["pool"] = replaced.pool
        if run.options["snapshot"]:
            values.pop("image", None)
        if run.options["snapshot_every_seconds"] == 0:
            values.pop("snapshot_keep", None)
    values |= run.given("name", "metadata", "node", "user_data", *SIZES, *SETTINGS, *fixed, *ONLY_AT_CREATION)
    values |= run.given("pool")
    if resources := wanted_resources(run, replaced):
        values["custom_resources"] = resources
    if disks := instance_disks.requested(run, replaced):
        values["data_disks"] = disks
    values |= instance_virtual_hardware.requested(run, replaced)
    hardware = (hardware_of(replaced) if replaced else {}) | run.given(*HARDWARE)
    values |= {name: value for name, value in hardware.items() if value}
    values |= _wanted_mappings(run, values.get("tags", {}))
    placement = {"node": values.pop("node", None) or None, "labels": values.pop("node_labels", {})}
    return {**values, "namespace": run.namespace, "placement": placement}


def wanted_resources(run: ModuleRun, instance: Instance | None) -> dict[str, int]:
    """A play without `custom_resources` keeps those of the instance."""
    if run.options["custom_resources"] is None:
        return instance.custom_resources if instance else {}
    return without_zeros(as_amounts("custom_resources", run.options["custom_resources"]))


def shown(request: Mapping[str, Any]) -> dict[str, Any]:
    """Return a request for a diff. User data often holds passwords."""
    values = {name: value for name, value in request.items() if name not in {"user_data", "placement"}}
    values["node"] = request["placement"]["node"]
    values["node_labels"] = request["placement"]["labels"]
    if request.get("user_data"):
        values["user_data_sha256"] = user_data_digest(request["user_data"])
    return {name: value for name, value in values.items() if value}


def update_body(run: ModuleRun, instance: Instance) -> dict[str, Any]:
    """Return the body of an update, which is empty if nothing differs."""
    current = changeable(instance)
    settings = run.given("name", "protected", *SETTINGS)
    body = {name: value for name, value in settings.items() if (value or None) != (current[name] or None)}
    if settings.get("protected") and instance.protected_by == "owner":
        body["protected"] = True  # the admin takes the protection over; for a tenant, nothing changes
    mappings = _wanted_mappings(run, instance.tags) | run.given("metadata")
    patches = {name: merge_patch(current[name], wanted) for name, wanted in mappings.items()}
    body |= {name: patch for name, patch in patches.items() if patch}
    placement = {"labels": body.pop("node_labels")} if "node_labels" in body else {}
    pin = run.options["node"]
    if pin is not None and (pin or None) != instance.placement.node and not has_moved_pin(run, instance):
        placement["node"] = pin or None
    if placement:
        body["placement"] = placement
    return body


def has_moved_pin(run: ModuleRun, instance: Instance) -> bool:
    """Whether it and its pin are elsewhere than the play says, as after a drain. Pinning it back would break it."""
    pin = run.options["node"]
    return bool(pin and instance.placement.node == instance.node and instance.node not in {pin, None})


def _wanted_mappings(run: ModuleRun, tags: Mapping[str, str]) -> dict[str, dict[str, str]]:
    wanted = {name: as_text(values) for name, values in run.given("tags", "node_labels").items()}
    if "tags" in wanted and not run.options["purge_tags"]:
        wanted["tags"] = {**tags, **wanted["tags"]}
    return wanted


def fixed_differences(run: ModuleRun, instance: Instance) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the values that differ and cannot change in place: those of the instance, and those of the play."""
    wanted = _as_stored(run.given("user_data", *fixed_options(run)), instance)
    before, after = instance_virtual_hardware.fixed_differences(run, instance)
    for name, value in wanted.items():
        current = instance.raw[name]
        is_unknown = not current and instance.origin != "created"  # an adopted or rebuilt guest has no full request
        if not is_unknown and _comparable(name, current) != _comparable(name, value):
            before[name] = current
            after[name] = value
    return before, after


def keeps_interfaces(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    """Whether each interface keeps its named MAC address, and some fixed address if it has one."""
    keeps_macs = _named(before, "mac") == _named(after, "mac")
    return keeps_macs and _named(before, "addresses").keys() <= _named(after, "addresses").keys()


def keeps_addresses(before: Mapping[str, Any], after: Mapping[str, Any]) -> bool:
    return _named(before, "addresses") == _named(after, "addresses")


def _named(differences: Mapping[str, Any], key: str) -> dict[str, Any]:
    return {name: fixed[key] for name, fixed in (differences.get("fixed_addresses") or {}).items() if fixed.get(key)}


def _as_stored(given: Mapping[str, Any], instance: Instance) -> dict[str, Any]:
    """Read the values as the API does, which for example stores `x86_64` as `amd64`."""
    context = {"cpus": 1, "memory_mb": 1, "networks": instance.networks, "gpus": instance.gpus}
    try:
        request = InstanceRequest.model_validate({**context, **given})
    except ValidationError as error:
        raise CannotApply(refusal_of(problems_of(error)).detail) from None
    stored = request.model_dump(mode="json", include=set(given) - {"user_data"})
    if "user_data" in given:
        stored["user_data_sha256"] = user_data_digest(request.user_data) if request.user_data else None
    return stored


def _comparable(name: str, value: Any) -> Any:
    if name == "ssh_keys":
        return {tuple(key.split()[:2]) for key in value}
    if name == "fixed_addresses":  # the API leaves some empty fields out
        return {network: {key: item for key, item in fixed.items() if item} for network, fixed in value.items()}
    return value
