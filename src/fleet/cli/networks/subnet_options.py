"""Sorts repeated `--subnet`, `--gateway` and `--range` into the fields of a network, by their IP version."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from fleet.cli.outcome import Misused
from fleet.cli.printing.output import warn

SETTINGS: Final = ("subnet", "gateway", "range")
VERSIONS: Final = ("ipv4", "ipv6")
FIELD_PREFIXES: Final = ("", "second_")


def subnet_changes(
    present: Mapping[str, Any], given: Mapping[str, Sequence[str]], cleared: Collection[str] = ()
) -> dict[str, Any]:
    """Return the fields that must change. `given` is by setting, and `cleared` has settings and IP versions."""
    by_version = {
        _version(present[f"{prefix}subnet"]): {setting: present[prefix + setting] for setting in SETTINGS}
        for prefix in FIELD_PREFIXES
        if present.get(f"{prefix}subnet")
    }
    by_version = {version: settings for version, settings in by_version.items() if version not in cleared}

    # A single --subnet replaces the only subnet, also with one of the other IP version.
    if len(by_version) == 1 and len(given["subnet"]) == 1 and _version(given["subnet"][0]) not in by_version:
        (replaced,) = by_version.values()
        warn(f"--subnet replaces {replaced['subnet']}; to have both IP versions, give --subnet for each")
        by_version = {_version(given["subnet"][0]): replaced}

    for setting in SETTINGS:
        for version, value in _one_of_each_version(setting, given[setting]).items():
            if version in cleared:
                raise Misused(f"--clear {version} cannot be combined with --{setting} {value}")
            by_version.setdefault(version, {})[setting] = value

    wanted: dict[str, Any] = {prefix + setting: None for prefix in FIELD_PREFIXES for setting in SETTINGS}
    for prefix, settings in zip(FIELD_PREFIXES, by_version.values(), strict=False):
        wanted |= {prefix + setting: value for setting, value in settings.items() if setting not in cleared}
    if present.get("exclude"):
        wanted["exclude"] = [entry for entry in present["exclude"] if _version(entry) not in cleared]
    return {field: value for field, value in wanted.items() if value != present.get(field)}


def _one_of_each_version(setting: str, values: Sequence[str]) -> dict[str, str]:
    by_version: dict[str, str] = {}
    for value in values:
        first = by_version.setdefault(_version(value), value)
        if first != value:
            raise Misused(f"--{setting} has {first} and {value}; a network can have one {setting} of each IP version")
    return by_version


def _version(text: str) -> str:
    """The API refuses a text that has no address."""
    return "ipv6" if ":" in text else "ipv4"
