"""Try a Ceph user before the host's configuration changes, and print why it cannot work. Changes nothing in Ceph.

Standard input has the request as JSON. A request without pools is for the user of the blocklist.
"""

import errno
import json
import re
import sys
import tempfile
import uuid
from pathlib import Path
from typing import Any

import rados

WAIT_SECONDS = 20
TIME_LIMITS = ("client_mount_timeout", "rados_mon_op_timeout", "rados_osd_op_timeout")
FULL_TRY = 64  # librados' flag for a write that must not wait for room
DENIED = (rados.PermissionError, rados.PermissionDeniedError)


def is_in_use(request: dict[str, Any]) -> bool:
    try:
        settings = dict(re.findall(r"(?m)^(\w+)='(.*)'$", Path("/etc/sf/config").read_text()))
        return (
            Path(request["conf_file"]).read_text() == request["conf"]
            and Path(request["key_file"]).read_text() == request["key"]
            and all(settings.get(key, "") == value for key, value in request["settings"].items())
        )
    except FileNotFoundError:
        return False


def may_use_blocklist(cluster: rados.Rados, **arguments: str) -> bool:
    """The monitor checks the capabilities first, and then refuses the address."""
    command = {"prefix": "osd blocklist", "addr": "invalid/1", **arguments}
    code, _, _ = cluster.mon_command(json.dumps(command), b"")
    if -code == errno.ETIMEDOUT:
        raise rados.TimedOut("no answer")
    return -code not in {errno.EACCES, errno.EPERM}


def pool_fault(cluster: rados.Rados, pool: str) -> str | None:
    if not cluster.pool_exists(pool):
        return f"Ceph has no pool {pool}"
    with cluster.open_ioctx(pool) as objects, rados.WriteOpCtx() as operation:
        operation.remove()
        try:
            objects.operate_write_op(operation, f"fleet-absent-{uuid.uuid4()}", flags=FULL_TRY)
        except rados.ObjectNotFound:
            pass
        except DENIED:
            return f"it lacks the capability osd 'profile rbd pool={pool}'"
        except rados.TimedOut:
            return f"the OSDs of the pool {pool} do not answer within {WAIT_SECONDS} s"
    return None


def access_fault(cluster: rados.Rados, request: dict[str, Any]) -> str | None:
    if cluster.get_fsid() != request["fsid"]:
        return f"the monitors belong to the cluster {cluster.get_fsid()}, which is not the fsid of sf_ceph_conf"
    if not request["pools"]:
        code, _, _ = cluster.mon_command(json.dumps({"prefix": "osd blocklist ls"}), b"")
        if code != 0 or not may_use_blocklist(cluster, range="range", blocklistop="rm"):
            return """it lacks the capability mon 'allow r, allow command "osd blocklist"'"""
        return None
    # Without this, guests would write until their first crash, and then fail on the stale lock.
    if not may_use_blocklist(cluster, blocklistop="add"):
        return "it lacks the capability mon 'profile rbd'"
    faults = [pool_fault(cluster, pool) for pool in request["pools"]]
    return "; ".join(filter(None, faults)) or None


def fault_of(request: dict[str, Any]) -> str | None:
    options = dict.fromkeys(TIME_LIMITS, str(WAIT_SECONDS)) | {"key": request["key"]}
    with tempfile.NamedTemporaryFile("w") as conf:
        conf.write(request["conf"])
        conf.flush()
        try:
            with rados.Rados(rados_id=request["user"], conffile=conf.name, conf=options) as cluster:
                return access_fault(cluster, request)
        except DENIED:
            return "the monitors refuse it: the key is wrong, the user does not exist, or it has no mon capability"
        except rados.TimedOut:
            return f"the monitors of sf_ceph_conf do not answer within {WAIT_SECONDS} s"
        except rados.Error as error:
            if error.errno == errno.ESHUTDOWN:
                return "this host is on Ceph's blocklist"
            return f"{error}; check sf_ceph_conf"


def main() -> int:
    request = json.load(sys.stdin)
    # An outage of Ceph must not hold up a roll-out that changes nothing about Ceph.
    fault = None if is_in_use(request) else fault_of(request)
    if fault is None:
        return 0
    sys.stdout.write(f"cannot use Ceph as client.{request['user']}: {fault}\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
