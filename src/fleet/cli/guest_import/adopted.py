"""The import of an adopted guest, which its new instance replaces. The uuid in its XML tells the two imports apart.

Anyone can write a file with that uuid. So the paths of the disks come from the definition that the guest's node sends,
and count only on that node's host.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Self
from uuid import UUID

from fleet.cli.disk_import import conversion
from fleet.cli.guest_import import safe_xml
from fleet.cli.guest_import.libvirt_domain import read_domain
from fleet.cli.guest_import.plan import Choices
from fleet.cli.guest_import.proxmox import VARIABLES_KEY
from fleet.cli.guest_import.source_guest import BadGuest, DiskData, DiskFile, SourceGuest, Unavailable
from fleet.cli.outcome import Misused
from fleet.client import Client, NotFound
from fleet.client.records import Instance
from fleet.model.lifecycle import InstanceState, Origin, RestartPolicy
from fleet.names import qualified
from fleet.storage.formats.image_file import BadImage
from fleet.sysfs.boot_id import boot_id

_OWN_SETTINGS: Final = {
    "tags": "tags",
    "metadata": "metadata",
    "placement_rules": "placement rules",
    "protected": "protection",
    "disk_iops": "rate limits",
    "disk_rate_mb": "rate limits",
    "network_rate_mb": "rate limits",
}


class AdoptedGuest:
    def __init__(self, api: Client, instance: Instance) -> None:
        self._api = api
        self._instance = instance
        self._definition = api.instances.definition(instance)
        self._full_name = qualified(instance.namespace, instance.name)
        self._name_aside = instance.name  # as the last `explain` has announced it

    @classmethod
    def described_by(cls, api: Client, guest: SourceGuest) -> Self | None:
        try:
            instance = api.instances.get(str(UUID(guest.uuid)))
        except (ValueError, NotFound):  # it has no uuid, or fleet does not know it
            return None
        if instance.origin != Origin.ADOPTED or instance.state == InstanceState.DELETED:
            return None
        if not api.permissions().admin:
            raise Misused(f"this is the adopted guest {instance.name}, which only the admin can import")
        return cls(api, instance)

    def with_own_disks(self, guest: SourceGuest, given_keys: Collection[str]) -> SourceGuest:
        """`given_keys` are those of `--disk-file`."""
        real = read_domain(self._definition.xml)
        if _devices_of(real) != _devices_of(guest):
            problem = f"the XML has other disks or MAC addresses than the adopted guest {self._full_name} has now"
            raise BadGuest(f"{problem}; write it again with `virsh dumpxml {guest.uuid}`")
        real_data = {disk.key: disk.data for disk in real.disks}
        disks = tuple(
            disk if disk.key in given_keys else replace(disk, data=self._reachable(disk.key, real_data[disk.key]))
            for disk in guest.disks
        )
        variables = guest.variables
        if VARIABLES_KEY not in given_keys:
            variables = None if real.variables is None else self._reachable(VARIABLES_KEY, real.variables)
        # The API knows whether it runs now. The XML may have been written before its stop.
        dropped = (*guest.dropped, *self._dropped_settings())
        notes = "\n\n".join(filter(None, dict.fromkeys([self._instance.notes, guest.notes])))
        return replace(guest, notes=notes, disks=disks, variables=variables, dropped=dropped, signs_of_running=())

    def in_own_namespace(self, choices: Choices) -> Choices:
        namespace = self._instance.namespace
        if choices.fields.get("namespace", namespace) != namespace:
            raise Misused(f"the adopted guest {self._instance.name} is in namespace {namespace}, and stays there")
        return replace(choices, fields={**choices.fields, "namespace": namespace})

    def require_stopped(self) -> None:
        """The API would say so too, but a running guest locks its disks, whose inspection then fails first."""
        if self._instance.state != InstanceState.STOPPED:
            problem = f"the adopted guest {self._full_name} is {self._instance.state}"
            raise Misused(problem, f"run `fleet instance stop {self._instance.uuid} --wait` first")

    def explain(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Raise ApiError unless the guest is stopped. Return where its successor would go."""
        preview = self._send(request, dry_run=True)
        self._name_aside = preview["adopted_name"]
        placement: dict[str, Any] = preview["placement"]
        return placement

    @property
    def outlook(self) -> str:
        becomes = f"the adopted instance {self._full_name} gets the name {self._name_aside}"
        return f"{becomes}, keeps its disks, and cannot start while the new instance exists"

    def take_over(self, request: Mapping[str, Any]) -> dict[str, Any]:
        return self._send(request, dry_run=False)

    def give_name_back(self) -> None:
        """For a successor that has failed, and is deleted."""
        self._api.instances.update(self._instance, name=self._instance.name)

    def present_name(self) -> str:
        return qualified(self._instance.namespace, self._api.instances.get(self._instance).name)

    def _send(self, request: Mapping[str, Any], *, dry_run: bool) -> dict[str, Any]:
        body = {"instance": request, "last_start": self._definition.last_start, "dry_run": dry_run}
        answer: dict[str, Any] = self._api.request("POST", f"/instances/{self._instance.uuid}/takeover", body)
        return answer

    def _reachable(self, key: str, data: DiskData) -> DiskData:
        remedy = f"name a copy with --disk-file {key}=PATH"
        if isinstance(data, Unavailable):
            return Unavailable(f"{data.problem}; {remedy}")
        # On another host, the same path may hold an old copy, or another guest's disk.
        if self._definition.host_boot_id != boot_id():
            return Unavailable(f"it is on node {self._instance.node}; run this command there, or {remedy}")
        if isinstance(data, DiskFile) and data.format == "qcow2":
            return replace(data, is_linked_clone=self._has_own_bases(key, data.path))
        return data

    def _has_own_bases(self, key: str, path: Path) -> bool:
        """Whether the guest gets the backing files that its disk names. A chain in the definition outranks those."""
        disks = safe_xml.parse(self._definition.xml).iterfind("devices/disk")
        disk = next(disk for disk in disks if safe_xml.attribute_of(disk, "target", "dev") == key)
        try:
            in_header = conversion.backing_files(path)
        except BadImage:  # the inspection of the disk reports it, unless the disk is skipped
            return False
        if disk.find("backingStore") is None:
            return bool(in_header)
        sources = disk.iterfind(".//backingStore/source")
        defined = [Path(source.get("file") or source.get("dev") or "").resolve() for source in sources]
        return bool(in_header) and defined == in_header

    def _dropped_settings(self) -> list[str]:
        settings = [words for field, words in _OWN_SETTINGS.items() if getattr(self._instance, field)]
        if self._instance.restart != RestartPolicy.NO:
            settings.append("restart policy")
        return [f"the {words} of instance {self._full_name}" for words in dict.fromkeys(settings)]


def _devices_of(guest: SourceGuest) -> tuple[set[tuple[str, str]], list[str | None]]:
    return {(disk.key, disk.reference) for disk in guest.disks}, [card.mac for card in guest.cards]
