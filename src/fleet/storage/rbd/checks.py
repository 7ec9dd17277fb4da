"""The part of `fleet node check` about an RBD pool."""

import errno
from collections.abc import Iterator, Sequence
from typing import Final

from fleet.model.nodes.findings import Finding, Verdict
from fleet.model.storage.pool_setting import CEPH_SECRET_UUID
from fleet.storage.pool import OpenInQemu
from fleet.storage.rbd.commands import summary_of
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.space import DATA_POOL_SETTING

_MANUAL: Final = "see docs/operator/ceph.md"
_ABSENT_CLIENT: Final = "127.0.0.1:1/1"  # with a port and a nonce, an entry names one client and not its host


def remedy_for(error: OSError, images: RbdImages, ceph_pools: Sequence[str]) -> str:
    """`ceph_pools` are the pool and its separate data pool, if it has one."""
    user = f"client.{images.ceph.user}"
    remedies: dict[int | None, str] = {
        errno.EACCES: f"compare the file with `ceph auth get-key {user}`; the user also needs mon 'profile rbd'",
        errno.EPERM: _grant(images, ceph_pools),
        errno.ENODEV: f"create that pool, or correct {DATA_POOL_SETTING}",
        errno.ENXIO: f"correct NODE_STORAGE_POOLS, or create the pool and run `rbd pool init {images.ceph_pool}`",
        errno.ETIMEDOUT: f"check `ceph status`, mon_host in {images.ceph.config_file}, and the firewall",
        errno.ESHUTDOWN: "`fleet node show` says whether fleet has blocked this node, and what it waits for",
    }
    return remedies.get(error.errno, _MANUAL)


def check_profile(pool: str, images: RbdImages, ceph_pools: Sequence[str]) -> Iterator[Finding]:
    """A user cannot read its own capabilities. But `profile rbd` denies this question, and `allow r` does not."""
    try:
        images.ceph.run("ceph", "fs", "ls")
    except OSError:
        return
    problem = f"pool {pool}: client.{images.ceph.user} has other capabilities than mon 'profile rbd'"
    if _is_denied_lock_break(images):
        harm = "it may not break a stale lock, so a guest could not write after a crash"
        yield Finding("pool", Verdict.FAILED, f"{problem}; {harm}", _grant(images, ceph_pools))
    else:
        yield Finding("pool", Verdict.WARNING, problem, _grant(images, ceph_pools))


def check_qemu(pool: str, images: RbdImages, open_in_qemu: OpenInQemu) -> Finding:
    """libvirt reveals no private secret. But QEMU can only miss an image once driver, secret and AppArmor work."""
    failure = open_in_qemu(images.volume("absent"))
    if failure is None or ("error reading header" in failure and "No such file" in failure):
        return Finding("qemu", Verdict.OK, f"pool {pool}: QEMU reaches Ceph with libvirt's secret")
    set_key = f"run `virsh secret-set-value {CEPH_SECRET_UUID} --file {images.ceph.key_file}`"
    causes = {
        "no secret with": (f"libvirt lacks the secret {CEPH_SECRET_UUID}", f"define it; {_MANUAL}"),
        "does not have a value": ("libvirt's secret has no key", set_key),
        "Unknown driver": ("QEMU lacks its RBD driver", "install qemu-block-extra"),
        "error reading conf file": (
            f"QEMU cannot read {images.ceph.config_file}",
            "give it the mode 0644; AppArmor allows only /etc/ceph/*.conf",
        ),
        "error connecting": ("QEMU cannot connect to Ceph with the key in libvirt's secret", set_key),
    }
    unknown = (f"QEMU cannot open a disk: {summary_of(failure)}", _MANUAL)
    problem, remedy = next((cause for sign, cause in causes.items() if sign in failure), unknown)
    return Finding("qemu", Verdict.FAILED, f"pool {pool}: {problem}", remedy)


def _is_denied_lock_break(images: RbdImages) -> bool:
    """To break a lock, librbd puts its holder on the blocklist. This entry expires after a second."""
    try:
        images.ceph.run("ceph", "osd", "blocklist", "add", _ABSENT_CLIENT, "1")
    except OSError as error:
        return error.errno == errno.EPERM
    return False


def _grant(images: RbdImages, ceph_pools: Sequence[str]) -> str:
    profiles = ", ".join(f"profile rbd pool={ceph_pool}" for ceph_pool in ceph_pools)
    return f"give client.{images.ceph.user} mon 'profile rbd' and osd '{profiles}'"
