"""The body of `POST /sf/instances`, and the request that it means to fleet."""

import base64
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final

from pydantic import AfterValidator, Field, ValidationError

from fleet.model.affinity import TagMatch
from fleet.model.body_problems import StrictModel, problems_of
from fleet.model.data_disks import DATA_DISKS_MAX, SIZE_GB_MAX
from fleet.model.image import Firmware, Image
from fleet.model.input_errors import invalid, refusal_of, shown
from fleet.model.request import TAGS_MAX, InstanceRequest, Name
from fleet.model.ssh_key import RFC4716_BEGIN, is_private_key

DEFAULT_VIDEO: Final = {"model": "cirrus", "memory": 16384}
DEFAULT_CONFIGDRIVE: Final = "openstack-disk"
TEXT_CHARACTERS_MAX: Final = 128 * 1024
# What the caller knows fleet's fields as.
FIELD_NAMES: Final = {
    "memory_mb": "memory",
    "disk_gb": "disk[0].size",
    "image": "disk[0].base",
    "ssh_keys": "ssh_key",
    "tags": "metadata.tags",
}


def _only(*accepted: Any, reason: str) -> AfterValidator:
    def check(value: Any) -> Any:
        if value is not None and value not in accepted:
            raise ValueError(reason)
        return value

    return AfterValidator(check)


def _image_name(base: str | None) -> str | None:
    if base and "://" in base:
        raise ValueError("fleet has no artifacts and fetches no URL for a create; name an image of `fleet image list`")
    return base


def _root_and_blanks(disks: list["Disk"]) -> list["Disk"]:
    if not 1 <= len(disks) <= 1 + DATA_DISKS_MAX:
        raise ValueError(f"an instance of fleet has 1 to {1 + DATA_DISKS_MAX} disks, not {len(disks)}")
    for disk in disks[1:]:
        if disk.base:
            raise ValueError(f"only the first disk can have a base; leave out {shown(disk.base)} for a blank disk")
        if not 1 <= (disk.size or 0) <= SIZE_GB_MAX:
            raise ValueError(f"each disk after the first needs a size from 1 to {SIZE_GB_MAX} GiB")
    return disks


class Disk(StrictModel):
    size: int | None = None  # None: the smallest that holds the image
    base: Annotated[str | None, AfterValidator(_image_name)] = None
    bus: Annotated[Any, _only("virtio", reason="fleet attaches disks only with virtio")] = None
    type: Annotated[Any, _only("disk", reason="fleet attaches no CD-ROM, only a disk")] = "disk"


class CreateBody(StrictModel):
    """Its dump is stored with the instance, to be read back."""

    name: Name
    namespace: Name | None = None
    cpus: int
    memory: int
    disk: Annotated[list[Disk], Field(fail_fast=True), AfterValidator(_root_and_blanks)]
    ssh_key: str | None = Field(None, max_length=TEXT_CHARACTERS_MAX)
    user_data: str | None = Field(None, max_length=TEXT_CHARACTERS_MAX)
    placed_on: Name | None = None
    metadata: dict[str, Any] | None = None
    uefi: bool | None = False
    network: Annotated[
        Any, _only([], reason="fleet has no virtual networks; without this, the guest joins its node's first network")
    ] = None
    video: Annotated[Any, _only(DEFAULT_VIDEO, reason="fleet has no graphical console; leave the default")] = None
    configdrive: Annotated[
        Any, _only(DEFAULT_CONFIGDRIVE, reason="fleet always gives a guest its cloud-init seed; leave the default")
    ] = None
    secure_boot: Annotated[bool | None, _only(False, reason="fleet has no secure boot")] = False
    nvram_template: Annotated[Any, _only(reason="fleet has no NVRAM templates")] = None
    side_channels: Annotated[Any, _only([], reason="fleet has no side channels and no Shaken Fist agent")] = None

    def request(self, image: Image | None) -> InstanceRequest:
        """`image` is the one that the disk names, if it is registered."""
        if self.uefi and (image is None or image.firmware is not Firmware.UEFI):
            raise invalid("uefi", "the image decides the firmware; name one that was added with `--firmware uefi`")
        disk = self.disk[0]
        metadata = dict(self.metadata or {})
        tags = tags_of(metadata.pop("tags", None))
        fields = {
            "name": self.name,
            "namespace": self.namespace,
            "cpus": self.cpus,
            "memory_mb": self.memory,
            "image": disk.base or "",
            "data_disks": data_disks_of([sent.model_dump() for sent in self.disk]),
            "ssh_keys": _keys_in(self.ssh_key or ""),
            "user_data": _decoded(self.user_data or ""),
            "placement": {"node": self.placed_on},
            "tags": tags,
            "metadata": metadata or None,
        }
        if disk.size is not None:
            fields["disk_gb"] = disk.size
        try:
            return InstanceRequest.model_validate(fields)
        except ValidationError as error:
            raise refusal_of([_renamed(problem) for problem in problems_of(error)]) from None

    def record(self) -> dict[str, Any]:
        """Return what to keep of this body. The instance has the metadata itself, but its tags in another form."""
        return self.model_dump(exclude={"metadata", "disk"}) | {
            "disk": [disk.model_dump(exclude_unset=True) for disk in self.disk],
            "metadata": None if self.metadata is None else {},
            "tags": (self.metadata or {}).get("tags"),
        }


def data_disks_of(disks: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Translate all disks but the first. Shaken Fist knows a disk only by its position."""
    return [{"name": f"disk-{position}", "size_gb": disk["size"]} for position, disk in enumerate(disks[1:], 1)]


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


def _renamed(problem: Mapping[str, str]) -> dict[str, str]:
    name, bracket, rest = problem["field"].partition("[")
    return {**problem, "field": FIELD_NAMES.get(name, name) + bracket + rest}
