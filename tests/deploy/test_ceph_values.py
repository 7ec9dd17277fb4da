"""Ceph's configuration and keys, in the forms in which operators paste them into an inventory."""

import json
import runpy

import pytest

from tests.deploy.roots import PLAYBOOKS

FILTERS = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_ceph.py"))
KEY = "AQB" + "a+/b" * 8 + "ccc=="
OTHER_KEY = "AQC" + "d" * 35 + "=="
KEYRING = f'[client.fleet]\n\tkey = {KEY}\n\tcaps mon = "profile rbd"\n'
ADMIN_KEYRING = f"[client.admin]\n\tkey = {OTHER_KEY}\n"
ENTITIES = [{"entity": "client.fleet", "key": KEY, "caps": {"mon": "profile rbd"}}]
FSID = "0b1d3c1e-7a52-4f0e-9c11-5d1f6a2b3c4d"
MONITORS = "[v2:192.0.2.1:3300/0,v1:192.0.2.1:6789/0] [v2:192.0.2.2:3300/0]"
CONF = f"# minimal ceph.conf for {FSID}\n[global]\n\tfsid = {FSID}\n\tmon_host = {MONITORS}"
HOST = {
    "name": "h1",
    "conf": CONF,
    "control_conf": CONF,
    "fleet_id": "",
    "control_fleet_id": "",
    "accounts": ["sf_ceph_key"],
    "users": {"sf_ceph_key": "fleet", "sf_ceph_blocklist_key": "fleet-blocklist"},
    "keys": {"sf_ceph_key": KEY},
    "given": [],
}


@pytest.mark.parametrize(
    "pasted",
    [
        KEY,
        f" {KEY}\r\n",
        f"key={KEY}",
        f"{KEY}root@mon-1:~#",  # `ceph auth print-key` ends no line
        KEYRING,
        " ".join(KEYRING.split()),
        f"{KEYRING}exported keyring for client.fleet",
        ADMIN_KEYRING + KEYRING,
        f"client.fleet\n\tkey: {KEY}\nclient.fleet-2\n\tkey: {OTHER_KEY}",
        json.dumps(ENTITIES),
        ENTITIES,
    ],
)
def test_key_is_found(pasted):
    assert FILTERS["bare_key"](pasted, "fleet") == KEY


def test_conf_of_a_server_keeps_only_what_clients_can_use():
    pasted = f"""{CONF.replace("mon_host", "mon host")} ; two of them\r
        rados osd op timeout = 30
    [client]
    keyring = /etc/pve/priv/$cluster.$name.keyring
    admin-socket = /run/ceph/$pid.asok
    rbd_cache = \\\nfalse
    [osd]
    osd_memory_target = 4G
    """

    assert FILTERS["client_conf"](pasted) == FILTERS["client_conf"](CONF) + "[client]\nrbd_cache = false\n"
    assert f"[global]\nfsid = {FSID}\nmon_host = {MONITORS}\n" in FILTERS["client_conf"](CONF)


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"keys": {"sf_ceph_key": ""}}, "sf_ceph_key is not set"),
        ({"keys": {"sf_ceph_key": KEY[:-1]}}, "exactly one Ceph key"),
        ({"keys": {"sf_ceph_key": f"{KEY} {OTHER_KEY}"}}, "exactly one Ceph key"),
        ({"keys": {"sf_ceph_key": "/etc/ceph/ceph.client.fleet.keyring"}}, "exactly one Ceph key"),
        ({"keys": {"sf_ceph_key": ADMIN_KEYRING}}, "is the key of client.admin, but the user is client.fleet"),
        ({"users": dict.fromkeys(("sf_ceph_key", "sf_ceph_blocklist_key"), "fleet")}, "must differ"),
        ({"conf": ["global"]}, "is not set to a text"),
        ({"conf": "/etc/ceph/ceph.conf"}, "neither a section nor an option in line 1"),
        ({"conf": f"{CONF}\n{KEYRING}"}, "has a key in line 6"),
        ({"conf": f"[global]\nfsid = {FSID}"}, "has no mon_host"),
        ({"conf": f"[global]\nmon_host = {MONITORS}"}, "has no valid fsid"),
        ({"conf": CONF.replace("0b1d", "ffff")}, "a fleet uses one Ceph cluster"),
        ({"fleet_id": "onlyhere"}, "sf_ceph_fleet_id differs"),
        ({"given": ["sf_ceph_config_file"]}, "chosen by the playbooks"),
    ],
)
def test_bad_value_is_refused_without_its_key(change, cause):
    [fault] = FILTERS["faults"](HOST | change)

    assert cause in fault
    assert "AQ" not in fault
