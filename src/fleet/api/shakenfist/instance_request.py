"""The body of `POST /sf/instances`, and the request that it means to fleet."""

import base64
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

from pydantic import Field, ValidationError

from fleet.api.shakenfist import disks
from fleet.api.shakenfist.disks import Disk, only
from fleet.model.body_problems import StrictModel, problems_of
from fleet.model.guest_devices import DiskBus, GuestFirmware
from fleet.model.image import Firmware, Image
from fleet.model.input_errors import invalid, refusal_of, shown
from fleet.model.instances.ssh_key import RFC4716_BEGIN, is_private_key
from fleet.model.request import TAGS_MAX, InstanceRequest, Name
from fleet.model.scheduling.affinity import TagMatch

DEFAULT_VIDEO: Final = {"model": "cirrus", "memory": 16384}
DEFAULT_CONFIGDRIVE: Final = "openstack-disk"
NO_CONFIGDRIVE: Final = "none"
TEXT_CHARACTERS_MAX: Final = 128 * 1024
# What the caller knows fleet's fields as.
FIELD_NAMES: Final = {
    "memory_mb": "memory",
    "ssh_keys": "ssh_key",
    "tags": "metadata.tags",
}


class CreateBody(StrictModel):
    """Its dump is stored with the instance, to be read back."""

    name: Name
    namespace: Name | None = None
    cpus: int
    memory: int
    disk: Annotated[list[Disk], Field(fail_fast=True, max_length=disks.ENTRIES_MAX)]
    ssh_key: str | None = Field(None, max_length=TEXT_CHARACTERS_MAX)
    user_data: str | None = Field(None, max_length=TEXT_CHARACTERS_MAX)
    placed_on: Name | None = None
    metadata: dict[str, Any] | None = None
    uefi: bool | None = False
    network: Annotated[
        Any, only([], reason="fleet has no virtual networks; without this, the guest joins its node's first network")
    ] = None
    video: Annotated[Any, only(DEFAULT_VIDEO, reason="fleet chooses the video device; leave the default")] = None
    configdrive: Annotated[
        Any, only(DEFAULT_CONFIGDRIVE, NO_CONFIGDRIVE, reason=f"must be {DEFAULT_CONFIGDRIVE} or {NO_CONFIGDRIVE}")
    ] = None
    secure_boot: bool | None = False
    nvram_template: Annotated[Any, only(reason="fleet has no NVRAM templates")] = None
    side_channels: Annotated[Any, only([], reason="fleet has no side channels and no Shaken Fist agent")] = None

    def request(self, images: Mapping[str, Image]) -> InstanceRequest:
        """`images` has the bases of its disks that are registered."""
        cdroms = disks.cdrom_positions(self.disk, images)
        disks.require_possible(self.disk, cdroms, images)
        root, *further = disks.without_cdroms([disk.model_dump() for disk in self.disk], cdroms)
        metadata = dict(self.metadata or {})
        tags = tags_of(metadata.pop("tags", None))
        fields = {
            "name": self.name,
            "namespace": self.namespace,
            "cpus": self.cpus,
            "memory_mb": self.memory,
            "image": root["base"] or "",
            "data_disks": disks.data_disks_of(further),
            "cdroms": [self.disk[position].base or "" for position in cdroms],
            "ssh_keys": _keys_in(self.ssh_key or ""),
            "user_data": _decoded(self.user_data or ""),
            "placement": {"node": self.placed_on},
            "tags": tags,
            "metadata": metadata or None,
        }
        if root["size"] is not None:
            fields["disk_gb"] = root["size"]
        virtual_hardware = self._virtual_hardware(images.get(root["base"]), has_drives=bool(cdroms))
        if root["bus"] == DiskBus.SATA:
            virtual_hardware["disk_bus"] = DiskBus.SATA
        if virtual_hardware:
            fields["virtual_hardware"] = virtual_hardware
        try:
            return InstanceRequest.model_validate(fields)
        except ValidationError as error:
            raise refusal_of([_renamed(problem, cdroms) for problem in problems_of(error)]) from None

    def _virtual_hardware(self, image: Image | None, *, has_drives: bool) -> dict[str, Any]:
        """The client sends `uefi: false` and its default config drive unasked, so neither overrides fleet's choice."""
        virtual_hardware: dict[str, Any] = {}
        if self.secure_boot:
            virtual_hardware["firmware"] = GuestFirmware.SECURE
        elif self.uefi and (image is None or image.firmware is not Firmware.UEFI):
            virtual_hardware["firmware"] = GuestFirmware.UEFI
        if self.configdrive == NO_CONFIGDRIVE:
            virtual_hardware["seed"] = False
        elif has_drives and (self.ssh_key or self.user_data):  # an installer may read them
            virtual_hardware["seed"] = True
        if has_drives:
            virtual_hardware["drives"] = True
        return virtual_hardware

    def record(self, images: Mapping[str, Image]) -> dict[str, Any]:
        """Return what to keep of this body. The instance has the metadata itself, but its tags in another form."""
        return self.model_dump(exclude={"metadata", "disk"}) | {
            "disk": [disk.model_dump(exclude_unset=True) for disk in self.disk],
            "cdrom_positions": disks.cdrom_positions(self.disk, images),  # an image's name may later mean another
            "metadata": None if self.metadata is None else {},
            "tags": (self.metadata or {}).get("tags"),
        }


def tags_of(listed: Any) -> dict[str, str]:
    """Translate `metadata.tags`. An entry is `key` or `key=value`, as in an affinity."""
    if listed is None:
        return {}
    if not isinstance(listed, list) or len(listed) > TAGS_MAX or not all(isinstance(text, str) for text in listed):
        raise invalid("metadata.tags", f'must be a list of at most {TAGS_MAX} strings, such as ["web", "tier=db"]')
    tags: dict[str, str] = {}
    for entry in map(TagMatch.of, listed):
        value = entry.value or ""
        if tags.setdefault(entry.key, value) != value:
            raise invalid("metadata.tags", f"gives {shown(entry.key)} two values, but a tag has one")
    return tags


def _keys_in(text: str) -> list[str]:
    """The client sends a whole file, which may have a key on each line."""
    if is_private_key(text) or RFC4716_BEGIN in text:
        return [text]
    return [line for line in map(str.strip, text.split("\n")) if line and not line.startswith("#")]


def _decoded(user_data: str) -> str:
    try:
        return base64.b64decode("".join(user_data.split()), validate=True).decode()
    except ValueError:
        raise invalid("user_data", "must be UTF-8 text in base64; fleet takes no compressed user data") from None


def _renamed(problem: Mapping[str, str], cdroms: Sequence[int]) -> dict[str, str]:
    root = min(set(range(disks.ENTRIES_MAX)).difference(cdroms))
    names = FIELD_NAMES | {"disk_gb": f"disk[{root}].size", "image": f"disk[{root}].base"}
    name, bracket, rest = problem["field"].partition("[")
    return {**problem, "field": names.get(name, name) + bracket + rest}
