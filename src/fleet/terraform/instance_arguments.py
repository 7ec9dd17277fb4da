"""The arguments of `fleet_instance`, and their translation to and from the API's bodies."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import pydantic
from tf.types import Map, Set, TfType, Unknown

from fleet.model.base.arch import parse_arch
from fleet.model.body_problems import problems_of
from fleet.model.custom_resources import without_zeros
from fleet.model.guest import parse_user_data, user_data_digest
from fleet.model.hardware.gpu import parse_kind, parse_profile
from fleet.model.input_errors import invalid, refusal_of
from fleet.model.instances.sizes import Size
from fleet.model.instances.ssh_key import key_entries, parse_ssh_key
from fleet.model.instances.update import InstanceUpdate
from fleet.model.networks.fixed_addresses import FixedAddresses
from fleet.model.rate_limits import RateLimits
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.affinity import parse_affinity
from fleet.model.scheduling.rules import parse_rules, trim_tags
from fleet.model.snapshots.disk_snapshot import KEEP_DEFAULT
from fleet.terraform import data_disks, interfaces, virtual_hardware
from fleet.terraform.attributes import (
    BOOLEAN,
    NUMBER,
    NUMBER_MAP,
    TEXT,
    TEXT_MAP,
    TEXTS,
    Argument,
    Change,
    Record,
    State,
    is_known,
    without_nulls,
)

DIGEST: Final = re.compile(r"sha256:[0-9a-f]{64}")
"""Stands for the user data of an imported instance, because the API returns only its digest."""

JSON_ARGUMENTS: Final = ("placement_rules", "metadata")
PLACEMENT_FIELDS: Final = {"pin": "node", "node_labels": "labels"}
MERGED_ARGUMENTS: Final = ("tags", "node_labels", "metadata")  # an update sets and removes single keys of these
HARDWARE: Final = ("dedicated", "huge_pages_mb")
REQUESTED: Final = {*InstanceRequest.model_fields, *PLACEMENT_FIELDS}
UPDATED: Final = {*InstanceUpdate.model_fields, *PLACEMENT_FIELDS}  # any other change in place is an operation
NOT_OFFERED: Final = ("external", "make_room", "unique_name", "variables_reset", "basic_filters")
CHECKED_AGAINST_OTHERS: Final = (
    "cdroms",
    "fixed_addresses",
    "gpu_profile",
    "huge_pages_mb",
    "snapshot_every_seconds",
    "snapshot_keep",
)
_TYPES: Final[Mapping[object, TfType]] = {
    str: TEXT,
    int: NUMBER,
    bool: BOOLEAN,
    list[str]: TEXTS,
    dict[str, str]: TEXT_MAP,
}
ADDRESSES: Final = Record(**{name: TEXTS if default == [] else TEXT for name, default in FixedAddresses()})


def _keys(keys: list[str | None]) -> set[str]:
    """A key's comment does not count, nor does which keys share an entry."""
    return {_key(entry) for text in without_nulls(keys) for entry in key_entries(text).values()}


def _key(text: str) -> str:
    try:
        return parse_ssh_key(text).split()[1]
    except ValueError:  # stored(0.1.0): its instances can have damaged keys
        return text


def _digest(user_data: str) -> str:
    if not user_data or DIGEST.fullmatch(user_data):
        return user_data
    return f"sha256:{user_data_digest(parse_user_data(user_data))}"


def _fixed_addresses(by_network: dict[str, Any]) -> dict[str, FixedAddresses]:
    parsed = {network: FixedAddresses.model_validate(fixed) for network, fixed in without_nulls(by_network).items()}
    return {network: fixed for network, fixed in parsed.items() if fixed != FixedAddresses()}


def _tags(tags: dict[str, str | None]) -> dict[str, str]:
    return trim_tags(without_nulls(tags))[0]


def _rules(text: str) -> object:
    return parse_rules(json.loads(text))


def _affinity(lists: dict[str, Any]) -> dict[str, set[str]]:
    return {name: set(tags) for name, tags in parse_affinity(without_nulls(lists)).form().items()}


def _metadata(text: str) -> dict[str, Any]:
    return {key: value for key, value in (json.loads(text) or {}).items() if value is not None}


def _keep(count: int) -> int:
    return count or KEEP_DEFAULT


FIXED_ADDRESSES: Final = Argument(
    "fixed_addresses", Map(ADDRESSES), Change.REPLACES, "By network; admin only", {}, _fixed_addresses
)
_LISTED: Final = (
    Argument("name", TEXT, Change.IN_PLACE, "Unique in the namespace"),
    Argument("cpus", NUMBER, Change.IN_PLACE, "vCPUs"),
    Argument("memory_mb", NUMBER, Change.IN_PLACE, "Memory in MiB"),
    Argument("disk_gb", NUMBER, Change.IN_PLACE, "The disk in GiB, which only grows; default: the image's", Unknown),
    Argument(
        "data_disks",
        data_disks.TYPE,
        Change.IN_PLACE,
        "Further disks by name. Removing one deletes its data; without this argument, all stay",
        Unknown,
        data_disks.disks_of,
    ),
    Argument("custom_resources", NUMBER_MAP, Change.IN_PLACE, "Amounts of what nodes declare", {}, without_zeros),
    Argument("dedicated", BOOLEAN, Change.IN_PLACE, "Whole physical cores; stop the instance for a change", False),
    Argument("huge_pages_mb", NUMBER, Change.IN_PLACE, "The page size, 2 or 1024; stop the instance for a change", 0),
    Argument("tags", TEXT_MAP, Change.IN_PLACE, "Tags", {}, _tags),
    Argument("metadata", TEXT, Change.IN_PLACE, "An object, as JSON", "{}", _metadata),
    Argument("placement_rules", TEXT, Change.IN_PLACE, "A list of rules, as JSON", "[]", _rules),
    Argument("affinity", Map(TEXTS), Change.IN_PLACE, "Lists of tags, such as `require_without_tag`", {}, _affinity),
    Argument("node_labels", TEXT_MAP, Change.IN_PLACE, "The labels that its node must have", {}, without_nulls),
    Argument("pin", TEXT, Change.IN_PLACE, "The node that it must run on; a change migrates it", ""),
    Argument("protected", BOOLEAN, Change.IN_PLACE, "It cannot be deleted, rebuilt or restored", False),
    Argument("restart", TEXT, Change.IN_PLACE, "After a crash: `on-failure` or `no`; default: the cluster's", Unknown),
    Argument("snapshot_keep", NUMBER, Change.IN_PLACE, "Scheduled snapshots to keep", 0, _keep),
    Argument("snapshot_policy", TEXT, Change.IN_PLACE, "`off`: no snapshot policy covers it", "on"),
    Argument("disk_iops", NUMBER, Change.IN_PLACE, "A limit for all disks together; default: the ceiling", Unknown),
    Argument("disk_rate_mb", NUMBER, Change.IN_PLACE, "MiB/s for all disks together; default: the ceiling", Unknown),
    Argument("network_rate_mb", NUMBER, Change.IN_PLACE, "MiB/s for each interface; default: the ceiling", Unknown),
    Argument("image", TEXT, Change.REPLACES, "The name of the image that it boots", Unknown),
    Argument("snapshot", TEXT, Change.REPLACES, "The snapshot that it starts from, in place of an image", ""),
    Argument(
        "networks", TEXTS, Change.IN_PLACE, "Default: the first open one; changes while stopped", [], without_nulls
    ),
    FIXED_ADDRESSES,
    *virtual_hardware.ARGUMENTS,
    Argument("ssh_keys", Set(TEXT), Change.REPLACES, "Public keys; an entry may hold a file with several", [], _keys),
    # With the default "", Terraform would show a warning about a sensitive value at each create.
    Argument("user_data", TEXT, Change.REPLACES, "For cloud-init, as plain text", Unknown, _digest, sensitive=True),
    Argument("namespace", TEXT, Change.REFUSED, "Default: the provider's", Unknown),
    Argument("pool", TEXT, Change.IN_PLACE, "The storage pool of the root disk; default: the cluster's", Unknown),
    Argument("gpus", NUMBER, Change.REFUSED, "Cards, or slices with `gpu_profile`", 0),
    Argument("gpu_kind", TEXT, Change.REFUSED, "A part of the card's name", "", parse_kind),
    Argument("gpu_profile", TEXT, Change.REFUSED, "A MIG profile", "", parse_profile),
    Argument("region", TEXT, Change.REFUSED, "The region of its node", ""),
    Argument("arch", TEXT, Change.REFUSED, "Default: that of its image", "", parse_arch),
    Argument("strategy", TEXT, Change.REFUSED, "Default: the cluster's", ""),
    Argument("sleep_after_idle_seconds", NUMBER, Change.REFUSED, "Sleep after being idle for this long", 0),
    Argument("wait_for_capacity_seconds", NUMBER, Change.IGNORED, "If no node has room, retry for this long", 0),
    Argument("stopped", BOOLEAN, Change.IGNORED, "The create does not boot the guest", False),
    Argument("wait_for_address", BOOLEAN, Change.IGNORED, "The create ends when `addresses` has an entry", False),
)


def _derived() -> Iterator[Argument]:
    """Any other field of a simple type is an argument as the API declares it."""
    handled = {*NOT_OFFERED, *(argument.name for argument in _LISTED)}
    for name, field in InstanceRequest.model_fields.items():
        if name not in handled and field.annotation in _TYPES:
            yield Argument(
                name=name,
                type=_TYPES[field.annotation],
                change=Change.IN_PLACE if name in UPDATED else Change.REFUSED,
                description=field.description or "",
                default=field.get_default(call_default_factory=True),
                meaning=without_nulls,
            )


ARGUMENTS: Final = (*_LISTED, *interfaces.ARGUMENTS, *_derived())


def check(config: Mapping[str, Any], model: type[InstanceRequest]) -> None:
    """Raise InvalidRequest for what the API would refuse. Unknown values are checked when they have become known."""
    known = {name: value for name, value in config.items() if value is not None and is_known(value)}
    virtual_hardware.check(config)
    if not is_known(dict(config)):
        known = {name: value for name, value in known.items() if name not in CHECKED_AGAINST_OTHERS}
    body = {"cpus": 1, "memory_mb": 1} | request_body(known)
    if isinstance(body.get("metadata"), dict) and "affinity" in body["metadata"]:
        raise invalid("metadata", "must not hold the affinity; use the argument affinity")
    try:
        model.model_validate(body)
    except pydantic.ValidationError as error:
        problems = problems_of(error)
        for problem in problems:
            for name, field in PLACEMENT_FIELDS.items():
                problem["field"] = problem["field"].replace(f"placement.{field}", name)
            problem["field"] = problem["field"].removeprefix("virtual_hardware.")
        raise refusal_of(problems) from None


def request_body(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body of a create, without what fleet chooses."""
    given = {
        argument.name: _field_value(argument.name, values[argument.name])
        for argument in ARGUMENTS
        if argument.name in REQUESTED and values.get(argument.name, argument.default) != argument.default
    }
    if requested := virtual_hardware.requested(values):
        given["virtual_hardware"] = requested
    return _with_placement(given)


def update_body(prior: State, planned: State) -> dict[str, Any]:
    """Return the body of an update. It has only what changes, so that a pin that has moved stays where it is."""
    changes = {}
    for argument in ARGUMENTS:
        name = argument.name
        if argument.change is not Change.IN_PLACE or name not in UPDATED or planned[name] == prior[name]:
            continue
        if name in MERGED_ARGUMENTS:
            changes[name] = dict.fromkeys(argument.meaning(prior[name])) | argument.meaning(planned[name])
        else:
            changes[name] = _field_value(name, planned[name])
    return _with_placement(changes | interfaces.changes(prior, planned))


def _field_value(name: str, value: Any) -> Any:
    if name == "pin":
        return value or None
    if name == "cdroms":
        return [cdrom or "" for cdrom in value or ()]
    if name == "data_disks":  # with the default of `snapshot`, or the source of the create would fill in another
        return [data_disks.request_of(disk) for disk in data_disks.wanted_disks(value, {}).values()]
    if name not in JSON_ARGUMENTS:
        return without_nulls(value)
    try:
        return json.loads(value)
    except ValueError as error:
        raise invalid(name, f"is not JSON ({error}); write it with jsonencode()") from None


def _with_placement(fields: dict[str, Any]) -> dict[str, Any]:
    placement = {field: fields[name] for name, field in PLACEMENT_FIELDS.items() if name in fields}
    body = {name: value for name, value in fields.items() if name not in PLACEMENT_FIELDS}
    return {**body, "placement": placement} if placement else body


def arguments_of(instance: Mapping[str, Any]) -> State:
    """Return the arguments that describe an instance of the API."""
    values = {argument.name: instance.get(argument.name) or argument.default for argument in ARGUMENTS}
    size = instance["pending_resize"]["target"] if instance["pending_resize"] else instance
    metadata = {key: value for key, value in instance["metadata"].items() if key != "affinity"}
    digest = instance["user_data_sha256"]
    return values | {
        **{name: size[name] for name in Size._fields},
        **RateLimits.of(instance)._asdict(),
        **virtual_hardware.actual(instance),
        "data_disks": data_disks.value_of(instance["data_disks"]),
        "fixed_addresses": {
            network: {name: fixed.get(name) for name in ADDRESSES.fields}
            for network, fixed in instance["fixed_addresses"].items()
        },
        "pool": instance["pool"],
        "image": instance["image"],
        "metadata": _as_jsonencode(metadata),
        "placement_rules": _as_jsonencode(instance["placement_rules"]),
        "affinity": parse_affinity(instance["affinity"] or {}).form(),
        "pin": instance["placement"]["node"] or "",
        "node_labels": instance["placement"]["labels"],
        "user_data": f"sha256:{digest}" if digest else "",
    }


def _as_jsonencode(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=True)
