"""`--data-disk data,size=100G,pool=bulk,snapshot=no`, and its forms in a request file."""

from collections.abc import Mapping
from typing import Any, Final

from typer import Option

from fleet.cli.outcome import Misused
from fleet.cli.parsing.sizes import disk_gb
from fleet.model.input_errors import shown
from fleet.model.spelling import suggestion

KEYS: Final = ("size", "pool", "snapshot")
EXAMPLE: Final = "data,size=100G,pool=bulk"
SWITCHES: Final = {"yes": True, "true": True, "on": True, "no": False, "false": False, "off": False}
DATA_DISK: Final = Option(
    metavar="NAME,size=SIZE[,K=V]",
    help=f"A further disk, such as {EXAMPLE}; snapshot=no leaves it out of snapshots; repeatable",
)


def option_disks(texts: list[str], *, need_sizes: bool) -> list[dict[str, Any]]:
    """Return the `data_disks` of the repeated option. The disks of a snapshot need no size."""
    hint = f"for example --data-disk {EXAMPLE}; repeat the option for each disk"
    try:
        disks = parse_disks(texts)
    except ValueError as error:
        raise Misused(f"--data-disk: {error}", hint) from None
    for disk in disks:
        if need_sizes and "size_gb" not in disk:
            raise Misused(f"--data-disk: the disk {shown(disk['name'])} needs a size", hint)
    return disks


def parse_disks(entries: Any) -> list[dict[str, Any]]:
    """Return only the fields that are given, for the API to validate. Raises ValueError."""
    if not isinstance(entries, list):
        raise ValueError("must be a list, such as [{name: data, size: 100G}]")  # noqa: TRY004 - a user's input
    return [_fields(*_split(entry)) for entry in entries]


def describe_disk(disk: Mapping[str, Any]) -> str:
    """Write a disk of the API as the option takes it."""
    text = f"{disk['name']},size={disk['size_gb']}G,pool={disk['pool']}"
    return text if disk["snapshot"] else f"{text},snapshot=no"


def _split(entry: Any) -> tuple[str, list[tuple[str, str]]]:
    """Return the name and the settings of a text, or of a map in a request file."""
    if isinstance(entry, Mapping):
        given = {str(key): str(value) for key, value in entry.items() if value is not None}
        if "name" not in given:
            raise ValueError("each disk needs a name")
        name = given.pop("name")
        return name, list(given.items())
    name, *parts = (part.strip() for part in str(entry).split(","))
    name = name.removeprefix("name=")
    if not name or "=" in name:
        raise ValueError(f"{shown(entry)} must begin with the disk's name and a comma")
    settings = []
    for part in filter(None, parts):
        key, equals, value = part.partition("=")
        if not equals:
            raise ValueError(f"{shown(part)} is not KEY=VALUE; the keys are {', '.join(KEYS)}")
        settings.append((key.strip(), value.strip()))
    return name, settings


def _fields(name: str, settings: list[tuple[str, str]]) -> dict[str, Any]:
    disk: dict[str, Any] = {"name": name}
    for key, value in settings:
        field = "size_gb" if key == "size" else key
        if field in disk:
            raise ValueError(f"{key} is given twice for the disk {shown(name)}")
        if field == "size_gb":
            disk[field] = disk_gb(value)
        elif field == "pool":
            disk[field] = value
        elif field == "snapshot":
            if value.lower() not in SWITCHES:
                raise ValueError(f"snapshot must be yes or no, not {shown(value)}")
            disk[field] = SWITCHES[value.lower()]
        else:
            raise ValueError(f"{shown(key)} is unknown; the keys are {', '.join(KEYS)}{suggestion(key, KEYS)}")
    return disk
