"""Dividing a migration's bandwidth among the mirror jobs that copy its disks.

libvirt gives each job the same speed, and allows no `blockJobSetSpeed` during a migration. So this uses QEMU's monitor.
"""

import json
from typing import Any, Final

NO_LIMIT: Final = 0  # as the speed of a block job


def share_bandwidth(qemu: Any, domain: Any, bandwidth_mb: int) -> None:
    """A disk that has caught up leaves its share to the others, until it falls behind again."""

    def execute(command: str, **arguments: str | int) -> Any:
        request = json.dumps({"execute": command, "arguments": arguments})
        return json.loads(qemu.qemuMonitorCommand(domain, request, 0))

    mirrors = [job for job in execute("query-block-jobs").get("return", ()) if job["type"] == "mirror"]
    behind = [job for job in mirrors if not job["ready"] or job["offset"] < job["len"]]
    for job in behind:
        bytes_per_second = bandwidth_mb * 2**20 // len(behind)
        if job["speed"] != bytes_per_second:
            execute("block-job-set-speed", device=job["device"], speed=bytes_per_second)
