"""The file system that holds a path. A call blocks only if that file system hangs."""

import os
from pathlib import Path
from typing import Any

import psutil


def mount_of(path: Path) -> Any | None:
    """Return psutil's entry for the file system that holds the path."""
    real = path.resolve(strict=True)
    mounts = [mount for mount in psutil.disk_partitions(all=True) if real.is_relative_to(mount.mountpoint)]
    # Of two mounts on one point, the later one hides the earlier.
    return max(reversed(mounts), key=lambda mount: len(mount.mountpoint), default=None)


def device_of(path: str) -> str:
    """Prefer the mount's source: btrfs subvolumes and ZFS datasets share space but have their own device numbers."""
    real = Path(path).resolve(strict=True)
    mount = mount_of(real)
    if mount and mount.fstype == "zfs":
        return f"zfs:{mount.device.split('/')[0]}"
    return os.path.realpath(mount.device) if mount and mount.device.startswith("/") else str(real.stat().st_dev)
