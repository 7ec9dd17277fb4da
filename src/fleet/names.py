"""How a command names an instance or a snapshot."""

from typing import Final

SYSTEM: Final = "system"  # the admin's namespace


def qualified(namespace: str, name: str) -> str:
    """Return the shortest reference that means the same object to its owner and to the admin."""
    return name if namespace == SYSTEM else f"{namespace}/{name}"
