"""Tells hosts apart. Their names can repeat, and cloned hosts share a machine id."""

from pathlib import Path


def boot_id() -> str:
    """Return the random id of the running kernel. Empty: this is not Linux."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""
