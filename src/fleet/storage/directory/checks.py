"""The part of `fleet node check` about INSTANCES_PATH and the further pools. Its probes use a temporary file there."""

import fcntl
import grp
import os
import pwd
import stat
import struct
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.nodes.findings import Finding, Verdict
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.pool import Pool, QemuUser
from fleet.sysfs.mounts import mount_of
from fleet.time_limit import TimeLimit

PROBE_PREFIX: Final = ".fleet-check-"
# With these options, an NFS client keeps the locks that QEMU takes to itself.
LOCAL_LOCKS: Final = frozenset({"nolock", "local_lock=all", "local_lock=posix"})
_WHOLE_FILE: Final = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)  # struct flock
_ACL: Final = "system.posix_acl_access"


def check_storage(
    folder: Path, qemu: QemuUser | None, *, is_shared: bool, has_libvirt: bool = True
) -> Iterator[Finding]:
    try:
        TimeLimit(ANSWER_SECONDS).run(lambda: os.statvfs(folder))
    except TimeoutError as error:
        yield Finding("ownership", Verdict.FAILED, f"{folder}: {error}", "repair the storage's server or network")
        return
    except OSError as error:
        remedy = "mount or create INSTANCES_PATH, and run this as root"
        yield Finding("ownership", Verdict.FAILED, f"{folder}: {error.strerror}", remedy)
        return
    if not has_libvirt:
        yield Finding("ownership", Verdict.SKIPPED, "it needs libvirt")
    elif qemu is None:
        yield Finding("ownership", Verdict.SKIPPED, "libvirt names no separate user for QEMU")
    else:
        yield _check_passage(folder, qemu)
        if is_shared:
            yield _check_root(folder, qemu)
            yield _check_worker(folder, qemu)
    if is_shared:
        yield _check_locks(folder)
    else:
        yield Finding("locking", Verdict.SKIPPED, "NODE_STORAGE is empty, so no other node uses INSTANCES_PATH")


def check_further_pool(pool: Pool, qemu: QemuUser | None) -> Iterator[Finding]:
    try:
        pool.require_online()
    except StorageOffline as offline:
        remedy = "see docs/operator/storage.md; the pool is offline until then"
        yield Finding("pool", Verdict.FAILED, str(offline), remedy)
        return
    if os.statvfs(pool.folder).f_flag & os.ST_RDONLY:
        yield Finding("pool", Verdict.FAILED, f"pool {pool.name} at {pool.folder} is read-only", "mount it writable")
        return
    yield Finding("pool", Verdict.OK, f"pool {pool.name} at {pool.folder} is online")
    for finding in check_storage(pool.folder, qemu, is_shared=bool(pool.storage)):
        if finding.verdict is not Verdict.SKIPPED:
            yield finding._replace(found=f"pool {pool.name}: {finding.found}")


def _check_passage(folder: Path, qemu: QemuUser) -> Finding:
    groups = {qemu.gid, *_groups_of(qemu.uid)}
    real = folder.resolve()
    for passage in (*reversed(real.parents), real):
        found = passage.stat()
        if found.st_uid == qemu.uid:
            bit = stat.S_IXUSR
        elif found.st_gid in groups or _has_acl(passage):  # with an ACL, the group's bits limit its entries
            bit = stat.S_IXGRP
        else:
            bit = stat.S_IXOTH
        if qemu.uid != 0 and not found.st_mode & bit:
            remedy = f"run `chgrp {_group_name(qemu.gid)} {passage}` and `chmod g+x {passage}`"
            return Finding("ownership", Verdict.FAILED, f"QEMU cannot pass through {passage}", remedy)
    if real.stat().st_mode & stat.S_IXOTH:
        remedy = f"run `chgrp {_group_name(qemu.gid)} {folder}` and `chmod 0710 {folder}`"
        return Finding("ownership", Verdict.WARNING, "every user can read the UEFI variables of guests", remedy)
    return Finding("ownership", Verdict.OK, f"QEMU can pass through {folder}")


def _check_root(folder: Path, qemu: QemuUser) -> Finding:
    """libvirt writes console logs and hands over copies as root, and ignores a refused change of owner."""
    if os.geteuid() != 0:
        return Finding("ownership", Verdict.WARNING, "root squashing was not tested", "run this as root")
    try:
        with tempfile.NamedTemporaryFile(prefix=PROBE_PREFIX, dir=folder) as probe:
            os.fchown(probe.fileno(), qemu.uid, qemu.gid)
            found = os.fstat(probe.fileno())
    except OSError as error:
        problem = f"root cannot give a file in {folder} to QEMU: {error.strerror}"
        return Finding("ownership", Verdict.FAILED, problem, "export the storage writable and with no_root_squash")
    if (found.st_uid, found.st_gid) != qemu:
        problem = f"a file that root gives to {qemu.uid}:{qemu.gid} belongs to {found.st_uid}:{found.st_gid}"
        return Finding("ownership", Verdict.FAILED, problem, "export with sec=sys and without all_squash or id mapping")
    return Finding("ownership", Verdict.OK, "root can give files to QEMU")


def _check_worker(folder: Path, qemu: QemuUser) -> Finding:
    uid = folder.stat().st_uid
    try:
        worker = pwd.getpwuid(uid).pw_name
    except KeyError:
        problem = f"{folder} belongs to the id {uid}, which no user has here"
        return Finding("ownership", Verdict.FAILED, problem, "give the user sf the same id on all nodes")
    group = _group_name(qemu.gid)
    if uid != 0 and qemu.gid not in _groups_of(uid):
        problem = f"{worker} is not in the group {group}, so a stop on one host can close a disk to another"
        return Finding("ownership", Verdict.WARNING, problem, f"run `adduser {worker} {group}`, and restart sf-worker")
    ids = f"{worker} has the id {uid} and QEMU {qemu.uid}:{qemu.gid}; they must be the same on all nodes"
    return Finding("ownership", Verdict.OK, ids)


def _check_locks(folder: Path) -> Finding:
    """QEMU's lock on a disk is the last guard against two guests that write to it."""
    mount = mount_of(folder)
    kind = "an unknown file system" if mount is None else mount.fstype
    options = set() if mount is None else set(mount.opts.split(","))
    remedy = "mount the storage with NFS 4 (vers=4.2), and without nolock or local_lock"
    if local := sorted(options & LOCAL_LOCKS):
        return Finding("locking", Verdict.FAILED, f"other hosts do not see this one's locks: {local[0]}", remedy)
    if kind == "nfs" and not any(option.startswith("vers=4") for option in options):
        return Finding("locking", Verdict.FAILED, "NFS 3 keeps the locks of a dead host until it returns", remedy)
    try:
        with tempfile.NamedTemporaryFile(prefix=PROBE_PREFIX, dir=folder) as first, open(first.name, "r+b") as second:  # noqa: PTH123
            fcntl.fcntl(first, fcntl.F_OFD_SETLK, _WHOLE_FILE)
            try:
                fcntl.fcntl(second, fcntl.F_OFD_SETLK, _WHOLE_FILE)
            except BlockingIOError:
                return Finding("locking", Verdict.OK, f"{kind} refuses a second lock; tested from this host only")
    except OSError as error:
        problem = f"a file in {folder} cannot be created and locked: {error.strerror}"
        return Finding("locking", Verdict.FAILED, problem, f"run this as root; {remedy}")
    return Finding("locking", Verdict.FAILED, f"{kind} grants two locks on one file", remedy)


def _groups_of(uid: int) -> list[int]:
    with suppress(KeyError):
        user = pwd.getpwuid(uid)
        return os.getgrouplist(user.pw_name, user.pw_gid)
    return []


def _group_name(gid: int) -> str:
    with suppress(KeyError):
        return grp.getgrgid(gid).gr_name
    return str(gid)


def _has_acl(path: Path) -> bool:
    with suppress(OSError):
        return _ACL in os.listxattr(path)
    return False
