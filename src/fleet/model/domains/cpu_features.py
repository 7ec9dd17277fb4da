"""The CPU features that a guest has seen. It can only be migrated to a node that offers all of them.

The names are libvirt's. A guest stays with KVM or with emulation when it moves, so a node lists the features of both.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

KVM: Final = "kvm"  # counts as a feature, also of a stopped guest
EMULATED: Final = "tcg:"  # begins the name of a feature of the emulator
FLEXIBLE_FACT: Final = "cpu_is_flexible"  # see `GuestInfo`
FEATURES_MAX: Final = 1024
_NAME: Final = re.compile(r"[a-z0-9_.:-]{1,64}")


def missing_features(needed: Iterable[str], offered: Collection[str]) -> list[str]:
    """A node that offers nothing has not reported its features, and so lacks none."""
    if not offered:
        return []
    missing = set(needed).difference(offered)
    return [KVM] if KVM in missing else sorted(missing)


def lacking(missing: Iterable[str]) -> str:
    """Complete a sentence that begins with a node."""
    names = [name.removeprefix(EMULATED) for name in missing]
    if names == [KVM]:
        return "has no KVM, which the guest needs; see `fleet node check` there"
    return (
        f"lacks CPU features of the guest: {', '.join(names)}. "
        "Stop the guest before you migrate it; with a named CPU model, choose a node that has that model"
    )


def seen_by_guest(facts: Mapping[str, Any]) -> list[str]:
    """Read `as_fact` from an instance's facts."""
    return str(facts.get("cpu_features", "")).split()


def of_guest(facts: Mapping[str, Any]) -> list[str]:
    """Return what a migration needs of the destination."""
    seen = seen_by_guest(facts)
    if facts.get(FLEXIBLE_FACT):
        return [KVM] if KVM in seen else []
    return seen


def as_fact(features: Iterable[str]) -> str:
    """Return a node's report in the compact form that the ledger keeps for every instance."""
    names = [name for name in features if _NAME.fullmatch(name)]
    return " ".join(names[:FEATURES_MAX])
