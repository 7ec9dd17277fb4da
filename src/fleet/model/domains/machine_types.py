"""QEMU's versioned machine types. A QEMU has those of earlier releases too, until it drops the oldest.

fleet uses one family for each architecture: `pc-q35` on x86, and `virt` on arm64.
"""

import re
from collections.abc import Collection, Iterable
from typing import Final

from fleet.model.base.arch import ARM64

COMMON: Final = "common"
_VERSION: Final = r"-[a-z0-9][a-z0-9.-]{0,40}"  # distributions add their own, such as pc-q35-noble
SETTING_PATTERN: Final = rf"{COMMON}|pc-q35{_VERSION}(?:,virt{_VERSION})?|virt{_VERSION}(?:,pc-q35{_VERSION})?"
_FAMILIES: Final = ("pc-q35-", "virt-")
_NUMBERED: Final = re.compile(r"(?:pc-q35|virt)-(?:rhel)?([0-9]{1,4}(?:\.[0-9]{1,4})+)")


def named_for(setting: str, offered: Collection[str]) -> str | None:
    """Return the type that MACHINE_TYPE names for the architecture of a node, even if that node lacks it."""
    families = _families_of(offered)
    return next((name for name in setting.split(",") if name.startswith(families)), None)


def named_for_arch(setting: str, arch: str) -> str | None:
    family = "virt-" if arch == ARM64 else "pc-q35-"
    return named_for(setting, [family])


def lacks_named(setting: str, offered: Collection[str]) -> bool:
    named = named_for(setting, offered)
    return named is not None and named not in offered


def choose(setting: str, usable: Collection[str], offers: Iterable[Collection[str]]) -> str | None:
    """Of the `usable` types, return the named one, or else the newest of those that most `offers` have."""
    named = named_for(setting, usable)
    if named in usable:
        return named
    distinct = {frozenset(offer) for offer in offers}
    ranks = {}
    for name in usable:
        if numbered := _NUMBERED.fullmatch(name):
            holders = [offer for offer in distinct if name in offer]
            ranks[name] = (len(holders), [int(part) for part in numbered[1].split(".")])
    return max(ranks, key=ranks.__getitem__, default=None)


def _families_of(offered: Collection[str]) -> tuple[str, ...]:
    return tuple(family for family in _FAMILIES if any(name.startswith(family) for name in offered))
