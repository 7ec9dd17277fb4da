"""The options of a new instance whose field has another name in the API."""

from typing import Final

API_NAMES: Final = {
    "memory": "memory_mb",
    "max_memory": "max_memory_mb",
    "disk": "disk_gb",
    "data_disk": "data_disks",
    "disk_rate": "disk_rate_mb",
    "network_rate": "network_rate_mb",
    "huge_pages": "huge_pages_mb",
    "cdrom": "cdroms",
    "ssh_key": "ssh_keys",
    "tag": "tags",
    "label": "labels",
    "rules": "placement_rules",
    "resource": "custom_resources",
    "snapshot_every": "snapshot_every_seconds",
    "shutdown_timeout": "shutdown_seconds",
    "sleep_after": "sleep_after_idle_seconds",
    "wait_for_capacity": "wait_for_capacity_seconds",
}
