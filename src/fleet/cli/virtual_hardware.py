"""The options for a guest's virtual hardware, and its lines in `fleet instance show`."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from typer import Option

from fleet.cli.outcome import Misused

TABLET: Final = Option("--tablet/--no-tablet", help="A tablet, with which the pointer on its screen follows exactly")


def merge_options(body: dict[str, Any], options: Mapping[str, Any]) -> None:
    """Each option overrides one value of the record in a request file."""
    if not options:
        return
    from_file = body.get("virtual_hardware") or {}
    if not isinstance(from_file, Mapping):
        raise Misused("virtual_hardware: must be a map", "for example {firmware: uefi, tablet: true}")
    body["virtual_hardware"] = {**from_file, **options}


def describe_devices(hardware: Mapping[str, Any]) -> str:
    """Name what differs from the guest of a cloud image."""
    words = [hardware["firmware"]] if hardware["firmware"] else []
    words += [name for name in ("tablet", "drives") if hardware[name]]
    if not hardware["seed"]:
        words.append("no seed")
    return ", ".join(words)


def describe_discs(cdroms: Sequence[str]) -> str:
    return ", ".join(f"{name} in drive {drive}" for drive, name in enumerate(cdroms, start=1) if name)
