"""The domains and disks of a simulated hypervisor, and the JSON file that holds them."""

import json
from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from fleet.hypervisor.disk_rules import asleep
from fleet.model.disks import ROOT, Disk, disks_from_json
from fleet.model.domains.domain import Domain, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors
from fleet.model.instances.sizes import GuestSizes, Size, live_size
from fleet.model.instances.stored_request import without_fields
from fleet.model.virtual_hardware import without_empty_end

FORMAT: Final = 1
# What the file keeps of a domain. The driver derives the other fields, or they do not apply to a simulated guest.
_FIELDS: Final = (
    *("uuid", "name", "hypervisor_name", "owned", "adopted", "state", "stopped_by", "paused_by"),
    *("vcpus", "memory_mb", "rss_kb", "free_page_reporting"),
    *("disk_gb", "disk_occupied_mb", "pool", "data_disks", "detached_disks", "disk_ids", "image_sha256"),
    *("gpu_uuids", "pci_addresses", "hardware", "allowed_cpus", "present_hardware"),
    *("request", "revision", "protected", "user_data_sha256"),
)
# stored(0.5.0): its files spread the fields of a domain over these sections, by uuid.
_OLD_SECTIONS: Final = ("details", "records", "hardware", "disks", "identities", "root_pools", "devices")


@dataclass(slots=True)
class SimulatedState:
    domains: dict[str, Domain] = field(default_factory=dict)
    calls: dict[str, int] = field(default_factory=dict)
    own_disks: set[str] = field(default_factory=set)  # the domains whose disk comes from a snapshot
    data_files: dict[str, dict[str, Disk]] = field(default_factory=dict)  # by uuid and name; they can outlast a domain
    rescues: set[str] = field(default_factory=set)  # the domains that run a rescue system
    cdroms: dict[str, list[str]] = field(default_factory=dict)  # their names by drive, for each domain that has drives
    resets: dict[str, str] = field(default_factory=dict)  # the id of the last reset of each domain's UEFI variables

    def get(self, uuid: str) -> Domain:
        if uuid not in self.domains:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return self.domains[uuid]

    def sizes(self, uuid: str) -> GuestSizes:
        domain = self.get(uuid)
        current = Size(domain.vcpus, domain.memory_mb, domain.disk_gb)
        target = Size(
            domain.request.get("cpus", current.cpus),
            domain.request.get("memory_mb", current.memory_mb),
            domain.request.get("disk_gb", current.disk_gb),
        )
        return GuestSizes(current, target)

    def resize(self, uuid: str, target: Size) -> None:
        """The domain's request keeps the amounts that wait for the next start."""
        domain = self.get(uuid)
        current = self.sizes(uuid).current
        size = target = target._replace(disk_gb=max(target.disk_gb, current.disk_gb))
        if domain.state.holds_capacity:
            size = live_size(current, target, domain.request, simulated=True)
        request = without_fields(domain.request, Size._fields)
        if size != target:
            request |= {"cpus": target.cpus, "memory_mb": target.memory_mb, "disk_gb": target.disk_gb}
        self.domains[uuid] = replace(
            domain, vcpus=size.cpus, memory_mb=size.memory_mb, disk_gb=size.disk_gb, request=request
        )

    def define_disk(self, uuid: str, disk: Disk) -> None:
        """Add the disk to the domain, or record its new size. Its file is made or grown to match."""
        domain = self.get(uuid)
        disks = {known.name: known for known in domain.disks} | {disk.name: disk}
        root, *data_disks = disks.values()
        self.domains[uuid] = replace(domain, disk_gb=root.size_gb, pool=root.pool, data_disks=tuple(data_disks))
        self.write_files(uuid, [disk])

    def put_cdroms(self, spec: DomainSpec) -> None:
        self.cdroms.pop(spec.uuid, None)
        if spec.virtual_hardware.drives:
            self.cdroms[spec.uuid] = without_empty_end([cdrom.name if cdrom else "" for cdrom in spec.cdroms])

    def put_hardware(self, spec: DomainSpec) -> None:
        """It keeps the usual values too: an empty report would mean "unknown", and leave the ledger's facts."""
        hardware = spec.virtual_hardware.model_dump(mode="json", exclude_none=True)
        self.domains[spec.uuid] = replace(self.get(spec.uuid), present_hardware=hardware)
        self.put_cdroms(spec)

    def reset_variables(self, spec: DomainSpec) -> None:
        if spec.variables_reset and spec.starts:
            self.resets[spec.uuid] = spec.variables_reset

    def write_files(self, uuid: str, disks: Iterable[Disk]) -> None:
        self.data_files.setdefault(uuid, {}).update({disk.name: disk for disk in disks if disk.name != ROOT})

    def remove_files(self, uuid: str, pools: Collection[str]) -> None:
        files = self.data_files.get(uuid, {})
        self.data_files[uuid] = {name: disk for name, disk in files.items() if disk.pool not in pools}

    def disk_sizes(self, uuid: str) -> dict[str, int]:
        root, *data_disks = self.get(uuid).disks
        files = self.data_files.get(uuid, {})
        sizes_gb = {disk.name: files[disk.name].size_gb if disk.name in files else 0 for disk in data_disks}
        return {ROOT: root.size_gb, **sizes_gb} if root.size_gb else sizes_gb

    def require_awake(self, uuid: str) -> None:
        if self.get(uuid).stopped_by == StopCause.SAVED:
            raise asleep()


def write_state(path: Path, state: SimulatedState) -> None:
    domains = [{name: getattr(domain, name) for name in _FIELDS} for domain in state.domains.values()]
    content = {"format": FORMAT, "calls": state.calls, "domains": domains}
    content["data_files"] = {uuid: list(files.values()) for uuid, files in state.data_files.items() if files}
    content["resets"] = {uuid: reset_id for uuid, reset_id in state.resets.items() if uuid in state.domains}
    content["own_disks"] = sorted(state.own_disks & state.domains.keys())
    with_process = {uuid for uuid, domain in state.domains.items() if domain.state.holds_capacity}
    content["rescues"] = sorted(state.rescues & with_process)
    content["discs"] = {uuid: names for uuid, names in state.cdroms.items() if uuid in state.domains}
    # Apart from the domains, because the previous release refuses an unknown field there after a rollback.
    content["protectors"] = {uuid: domain.protected_by for uuid, domain in state.domains.items() if domain.protected}
    temporary = Path(f"{path}.next")
    temporary.write_bytes(json.dumps(content, default=asdict).encode())
    temporary.replace(path)


def read_state(path: Path) -> SimulatedState:
    """An unreadable file or a missing folder is an error, never an empty hypervisor."""
    with file_errors("the state cannot be read", Fault.UNREACHABLE):
        try:
            content = json.loads(path.read_bytes())
            if content["format"] == FORMAT:
                entries = content["domains"]
                for section in _OLD_SECTIONS:
                    additions = dict(content.get(section, {}))
                    entries = [entry | additions.get(entry["uuid"], {}) for entry in entries]
                protectors = dict(content.get("protectors", {}))
                entries = [entry | {"protected_by": protectors.get(entry["uuid"])} for entry in entries]
                domains = {entry["uuid"]: Domain.from_json(entry) for entry in entries}
                state = SimulatedState(domains, dict(content["calls"]), set(content.get("own_disks", ())))
                state.rescues.update(content.get("rescues", ()))
                state.resets.update(content.get("resets", {}))
                state.cdroms.update(content.get("discs", {}))
                for uuid, files in dict(content.get("data_files", {})).items():
                    state.write_files(uuid, disks_from_json(files))
                return state
            problem = f"format {content['format']!r}, expected {FORMAT}"
        except FileNotFoundError:
            path.parent.stat()  # raises if the folder is missing too
            return SimulatedState()
        except (ValueError, KeyError, TypeError) as error:
            problem = str(error)
    detail = f"{path} does not hold a hypervisor's state ({problem}); move it away to start empty"
    raise HypervisorError(Fault.STATE_UNREADABLE, detail)
