"""An instance as Shaken Fist shows it.

The client's Ansible module deletes and recreates an instance that reads differently from its play. So:

| the instance                                       | reads                                 | `/sf` deletes it |
|----------------------------------------------------|---------------------------------------|------------------|
| was created through `/sf`                          | as it was sent, also after moves      | yes              |
| was created there, then its CD-ROMs were changed   | as it was sent                        | yes              |
| was created there, then resized by fleet           | as it was sent, with `present_size`   | no               |
| was created there, then its disks were changed     | as it was sent, with `present_size`   | no               |
| was created there, then renamed by fleet           | as it was sent, but with its new name | no               |
| any other: also a fork, or one of `rebuild-ledger` | as it is, without its user data       | no               |
"""

from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Any, Final
from uuid import UUID, uuid5

from fleet.api.instance_schemas import instance_answer
from fleet.api.shakenfist.disks import CDROM, Disk, data_disks_of, without_cdroms
from fleet.api.shakenfist.instance_request import DEFAULT_CONFIGDRIVE, DEFAULT_VIDEO, NO_CONFIGDRIVE, tags_of
from fleet.ledger.records.instances import InstanceView
from fleet.model.disks import DEFAULT_POOL, disks_from_json
from fleet.model.guest_devices import DiskBus, GuestFirmware
from fleet.model.image import Firmware
from fleet.model.instances.update import affinity_of
from fleet.model.lifecycle import PAUSED, SLEEPING, InstanceState, Origin

Sent = Mapping[str, Any]
"""The result of `CreateBody.record`."""

# The state and the power state, by the state that fleet shows.
STATES: Final[Mapping[str, tuple[str, str]]] = {
    InstanceState.PENDING: ("initial", "initial"),
    InstanceState.CREATING: ("creating", "initial"),
    InstanceState.RUNNING: ("created", "on"),
    PAUSED: ("created", "paused"),
    InstanceState.STOPPED: ("created", "off"),
    SLEEPING: ("created", "off"),
    InstanceState.DELETING: ("delete-wait", "unknown"),
    InstanceState.DELETED: ("deleted", "off"),
    InstanceState.ERROR: ("error", "unknown"),
    InstanceState.LOST: ("error", "unknown"),
}
AS_SENT: Final = (
    *("cpus", "memory", "ssh_key", "placed_on", "network", "video", "configdrive", "side_channels"),
    *("uefi", "secure_boot", "nvram_template"),
)
LOST: Final = "its node is dead; it recovers when the node returns or is evacuated"


def why_not_as_sent(view: InstanceView, sent: Sent | None) -> str | None:
    """Return the end of a sentence about the instance, or None if it still is what was sent."""
    if view.origin == Origin.REBUILT:
        return "was recovered from its domain, which does not hold what was sent to /sf"
    if sent is None:
        return "was not created through /sf"
    if view.name != sent["name"]:
        return "was renamed since its creation through /sf"
    size = view.sizes.target
    root, *further = without_cdroms(sent["disk"], sent["cdrom_positions"])
    has_same_disk = root.get("size") in {None, size.disk_gb}
    if (size.cpus, size.memory_mb) != (sent["cpus"], sent["memory"]) or not has_same_disk:
        return "was resized since its creation through /sf"
    without_pools = {replace(disk, pool=DEFAULT_POOL) for disk in view.data_disks}  # a request to /sf names none
    if without_pools != set(disks_from_json(data_disks_of(further))):
        return "has other disks than at its creation through /sf"
    return None


def document(
    view: InstanceView, sent: Sent | None, *, with_user_data: bool, awaits_delete: bool = False
) -> dict[str, Any]:
    request = sent or _as_if_sent(view)
    size = view.sizes.target
    present_size: dict[str, Any] = {"cpus": size.cpus, "memory": size.memory_mb, "disk": size.disk_gb}
    if view.data_disks:
        present_size["data_disks"] = {disk.name: disk.size_gb for disk in view.data_disks}
    state, power_state = STATES[view.shown_state]
    if awaits_delete:
        state, _ = STATES[InstanceState.DELETING]
    return {
        "uuid": view.uuid,
        "name": view.name,
        "namespace": view.namespace,
        "node": view.node,
        "state": state,
        "power_state": "crashed" if view.panicked else power_state,
        "error_message": LOST if view.state is InstanceState.LOST else view.error,
        **{name: request[name] for name in AS_SENT},
        "disk_spec": request["disk"],
        "present_size": present_size,
        "metadata": metadata_of(view, sent) or request["metadata"],
        "user_data": request["user_data"] if with_user_data else None,
        # The Ansible module compares these with the networks of its play, and the next two with its options.
        "interfaces": [],
        "placement": request["placed_on"],
        "secureboot": request["secure_boot"],
        "agent_state": None,
    }


def with_defaults(shown: Mapping[str, Any]) -> dict[str, Any]:
    """Fill in what a request left open and the client needs.

    Its command line crashes without these values (`_show_instance`). Its Ansible module replaces an instance whose disk
    or side channels lack them (`_check_instance`).
    """
    return {
        **shown,
        "disk_spec": [Disk().model_dump() | disk for disk in shown["disk_spec"]],
        "side_channels": [],
        "video": DEFAULT_VIDEO,
    }


def _as_if_sent(view: InstanceView) -> Sent:
    size = view.sizes.target
    virtual_hardware = view.virtual_hardware
    root_bus = None if virtual_hardware.disk_bus is DiskBus.VIRTIO else virtual_hardware.disk_bus.value
    return {
        "cpus": size.cpus,
        "memory": size.memory_mb,
        "disk": [
            Disk(size=size.disk_gb, bus=root_bus).model_dump() | {"base": view.image or None},
            *(Disk(size=disk.size_gb).model_dump() for disk in view.data_disks),
            *(Disk(base=name, type=CDROM).model_dump() for name in view.cdroms if name),
        ],
        "metadata": {},
        "ssh_key": "\n".join(view.request.get("ssh_keys", ())) or None,
        "user_data": None,  # fleet's own API never returns it
        "placed_on": view.pin,
        "uefi": virtual_hardware.disk_firmware is Firmware.UEFI or "has_uefi" in view.guest,
        "secure_boot": virtual_hardware.firmware is GuestFirmware.SECURE,
        "nvram_template": None,
        "network": [],
        "video": DEFAULT_VIDEO,
        "configdrive": DEFAULT_CONFIGDRIVE if virtual_hardware.seed else NO_CONFIGDRIVE,
        "side_channels": [],
    }


def metadata_of(view: InstanceView, sent: Sent | None) -> dict[str, Any]:
    """Return the metadata, with the tags and the affinity that placement reads now."""
    metadata = dict(view.request.get("metadata") or {})
    metadata.pop("tags", None)
    if sent is not None and sent["tags"] is not None and tags_of(sent["tags"]) == view.tags:
        metadata["tags"] = sent["tags"]
    elif view.tags:
        metadata["tags"] = [f"{key}={value}" if value else key for key, value in view.tags.items()]
    if (affinity := affinity_of(view.request)) is not None:
        metadata["affinity"] = affinity
    return metadata


def interfaces_of(view: InstanceView) -> list[dict[str, Any]]:
    """Return the interfaces that the guest has on the networks of its node."""
    if view.state is InstanceState.DELETED:
        return []
    answer = instance_answer(view)
    interfaces: list[dict[str, Any]] = [
        {
            "uuid": str(uuid5(UUID(view.uuid), mac)),
            "network_uuid": answer.networks[order] if order < len(answer.networks) else None,
            "macaddr": mac,
            "order": order,
            "model": "virtio",
        }
        for order, mac in enumerate(answer.mac_addresses)
    ]
    ipv4 = [address for address in answer.addresses if ip_address(address).version == 4]
    # A node does not report which interface has an address. With forwarded ports, it reports one of its own.
    if ipv4 and len(interfaces) == 1 and not answer.ports:
        interfaces[0]["ipv4"] = ipv4[0]
    return interfaces
