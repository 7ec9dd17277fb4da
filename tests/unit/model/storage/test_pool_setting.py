"""NODE_STORAGE_POOLS."""

from pathlib import Path

import pytest

from fleet.config import ConfigError, load_settings
from fleet.model.config.config_value import format_value
from fleet.model.storage.pool_setting import PoolLocation, RbdLocation


def pools_of(text, **others):
    environment = {"FLEET_NODE_STORAGE_POOLS": text, "FLEET_NODE_STORAGE": "nfs-1"}
    environment |= {"FLEET_CEPH_KEY_FILE": "/key", "FLEET_CEPH_FLEET_ID": "abcd1234", **others}
    return load_settings(Path("/dev/null"), environment).node_storage_pools


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", {}),
        ("a=rbd:vms@c,b=rbd:ssd.1:2T@d", {"a": RbdLocation("vms", "c"), "b": RbdLocation("ssd.1", "d", 2048)}),
        ("a=/srv/a,b=/srv/ab@nfs-2", {"a": PoolLocation("/srv/a"), "b": PoolLocation("/srv/ab", "nfs-2")}),
        (" a = //srv//my disk/ @ nfs-2 , ", {"a": PoolLocation("/srv/my disk", "nfs-2")}),
        ("a=/mnt/@a/disks,b=/mnt/@b/", {"a": PoolLocation("/mnt/@a/disks"), "b": PoolLocation("/mnt/@b")}),
    ],
)
def test_accepted_pools_are_shown_in_a_form_that_reads_back(text, expected):
    assert pools_of(text) == expected == pools_of(format_value(expected))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("/srv/a", "not NAME=FOLDER"),
        ("default=/a", "which is INSTANCES_PATH"),
        ("Bulk=/a", "1 to 32 of a-z"),
        ("a=/a,a=/b", "pool a twice"),
        ("a=/a b=/b", "lacks a comma"),
        ("a=/a b=rbd:vms@c", "lacks a comma"),
        ("a=rbd:vms", "no storage name"),
        ("a=rbd:vms/tenant@c", "without a namespace"),
        ("a=rbd:--help@c", "the Ceph pool"),
        ("a=rbd:vms:2000@c", "such as 2000G"),
        ("a=rbd:vms:999999999999T@c", "a total of more than"),
        ("a=rbd:vms@c,b=rbd:vms@d", "a and b the same Ceph pool"),
        ("a=rbd:vms@c,b=/b@c", "a and b the same storage"),
        ("a=srv", "not an absolute path"),
        ("a=/b/../c", "not an absolute path"),
        ("a=/a@", "storage name"),
        ("a=/a,b=/a/", "a and b the same folder"),
        ("a=/a/b,b=/a", "/a/b is inside /a"),
        ("a=/a@s,b=/b@s", "a and b the same storage"),
        ("a=/a@nfs-1", "NODE_STORAGE.* the same storage"),
        ("a=/var/lib/sf/instances/a", "INSTANCES_PATH.* is inside"),
        ("a=/", "INSTANCES_PATH.* is inside"),
        (",".join(f"p{number}=/{number}" for number in range(99)), "too many"),
    ],
)
def test_refused_pools(text, problem):
    with pytest.raises(ConfigError, match=f"NODE_STORAGE_POOLS: .*{problem}"):
        pools_of(text)


@pytest.mark.parametrize("key", ["CEPH_KEY_FILE", "CEPH_FLEET_ID"])
def test_an_rbd_pool_needs_a_key_and_the_id_of_the_fleet(key):
    with pytest.raises(ConfigError, match=f"{key}: not set"):
        pools_of("a=rbd:vms@c", **{f"FLEET_{key}": ""})
