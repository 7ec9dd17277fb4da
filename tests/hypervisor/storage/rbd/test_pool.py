"""An RBD pool's state, space and check, with a real Ceph."""

import socket
from functools import partial
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.config import load_settings
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.open_check import failure_to_open
from fleet.model.base.units import GIB
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.nodes.findings import Verdict
from fleet.model.storage.pool_setting import CEPH_SECRET_UUID
from fleet.storage.pool import NotMarked
from fleet.storage.pools import Pools
from fleet.storage.rbd import pool as rbd_pool
from fleet.storage.rbd import probe
from tests.hypervisor.libvirt_driver import load_binding
from tests.libvirt_node import NODE, joined_node, libvirt_node
from tests.servers import wait_until
from tests.support.storage.ceph import running_ceph

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]


@pytest.fixture
def open_pool(ceph, tmp_path):
    """Each call stands for a process of one node."""
    own = {"BLOBS_PATH": tmp_path, "CEPH_FLEET_ID": uuid4().hex[:8]}

    def opened(ceph_pool="vms", **changes):
        values = ceph.node_settings() | own | {"NODE_STORAGE_POOLS": f"vms=rbd:{ceph_pool}@ceph"} | changes
        environment = {f"FLEET_{name}": str(value) for name, value in values.items()}
        return Pools.of(load_settings(Path("/dev/null"), environment))["vms"]

    return opened


def assert_refused(pool, cause):
    [finding] = pool.check(None, has_libvirt=True)
    assert finding.verdict is Verdict.FAILED
    assert cause in finding.found
    return finding


def test_invalid_settings_name_their_cause_and_change_nothing(ceph, open_pool, tmp_path):
    reader = ceph.new_key("reader", mon="profile rbd", osd="profile rbd-read-only pool=vms")
    outsider = ceph.new_key("outsider", mon="profile rbd")
    damaged = tmp_path / "damaged.key"
    damaged.write_text(ceph.key_file.read_text()[:21])
    open_pool = partial(open_pool, CEPH_FLEET_ID="invalid1")

    findings = [
        assert_refused(open_pool(CEPH_KEY_FILE=reader), "Ceph refuses the key"),
        assert_refused(open_pool(CEPH_KEY_FILE=damaged), f"the key in {damaged}"),
        assert_refused(open_pool(CEPH_KEY_FILE=tmp_path / "none"), "none is missing"),
        assert_refused(open_pool(CEPH_USER="reader", CEPH_KEY_FILE=reader), "client.reader lacks the capabilities"),
        assert_refused(open_pool(CEPH_USER="outsider", CEPH_KEY_FILE=outsider), "outsider lacks the capabilities"),
        assert_refused(open_pool("absent"), "Ceph has no pool absent"),
    ]

    assert damaged.read_text() not in str(findings)
    assert "invalid1" not in ceph.run("rados", "--pool", "vms", "ls")
    assert list(tmp_path.iterdir()) == [damaged]


def test_unreachable_monitors_are_named(open_pool, tmp_path, monkeypatch):
    monkeypatch.setattr(rbd_pool, "ANSWER_SECONDS", 1)
    config = tmp_path / "ceph.conf"
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        config.write_text(f"[global]\nmon_host = v2:127.0.0.1:{closed.getsockname()[1]}\n")
        cause = open_pool(CEPH_CONFIG_FILE=config).probe().offline

    assert f"the monitors of {config} do not answer" in cause
    with pytest.raises(StorageOffline, match="the monitors"):
        open_pool(CEPH_CONFIG_FILE=config).require_online()


@pytest.mark.soak
def test_silent_osd_does_not_pass_for_a_refusal(ceph, open_pool):
    with ceph.frozen("osd"):
        assert "Ceph does not answer from its OSDs" in open_pool().probe().offline


def test_node_with_disks_refuses_another_fleet_id_until_it_is_marked_again(open_pool):
    volumes = open_pool().volumes(str(uuid4()))
    volumes.create("data", 1)
    assert not open_pool().probe().offline
    changed = open_pool(CEPH_FLEET_ID="changed1")

    with pytest.raises(StorageOffline, match="now has the CEPH_FLEET_ID changed1"):
        changed.require_online()
    with pytest.raises(NotMarked):
        changed.prepare()
    assert changed.prepare(again=True)
    changed.require_online()
    volumes.delete_all()


def test_quota_limits_the_space_and_a_full_pool_allows_a_purge(ceph, ceph_pool, open_pool, monkeypatch):
    sampler = open_pool(ceph_pool)
    worker = open_pool(ceph_pool)
    guest = str(uuid4())
    ceph.set_quota(ceph_pool, 5 * GIB)
    assert sampler.probe().identity.startswith(f"{ceph.fsid}/")
    assert sampler.guests_mb() == 0
    with monkeypatch.context() as without_commands:
        without_commands.setenv("PATH", "/nonexistent")
        worker.require_online()
        assert worker.space().total_bytes == 5 * GIB
    worker.volumes(guest).create("data", 1)

    with ceph.full(ceph_pool):
        assert sampler.probe().is_full
        worker.require_online()
        with pytest.raises(StorageOffline, match="is full"):
            worker.require_unstalled()
        worker.erase(worker.withdraw(guest, worker.measure(guest).footprint.stamp, "1" * 16))
        assert ceph.run("rbd", "ls", ceph_pool) == ""

    assert not sampler.probe().is_full
    worker.require_unstalled()


def test_separate_data_pool_is_probed_and_measured(ceph, ceph_pool, open_pool, monkeypatch):
    monkeypatch.setattr(probe, "MAP_SECONDS", 0)
    pool = open_pool(ceph_pool)
    data_pool = ceph.new_pool(granted=False)
    ceph.set_quota(data_pool, 5 * GIB)
    assert not pool.probe().offline

    ceph.set_data_pool(ceph_pool, "absent")
    assert_refused(pool, "Ceph has no pool absent, which rbd_default_data_pool names")
    ceph.set_data_pool(ceph_pool, data_pool)
    denial = assert_refused(pool, f"lacks the capabilities for the data pool {data_pool}")
    assert f"osd 'profile rbd pool={ceph_pool}, profile rbd pool={data_pool}'" in denial.remedy

    ceph.grant(data_pool)
    assert not pool.probe().offline
    assert pool.space().total_bytes == 5 * GIB
    guest = pool.volumes(str(uuid4()))
    assert f"data_pool: {data_pool}" in ceph.run("rbd", "info", guest.create("data", 1).location)
    with ceph.full(data_pool):
        assert pool.probe().is_full
        guest.delete_all()
    assert not pool.probe().is_full


@pytest.mark.soak
def test_nearly_full_pool_stays_online(ceph, ceph_pool, open_pool, monkeypatch):
    monkeypatch.setattr(probe, "MAP_SECONDS", 0)
    pool = open_pool(ceph_pool)
    assert not pool.probe().is_nearly_full

    with ceph.nearly_full(ceph_pool):
        assert pool.probe().is_nearly_full
        pool.require_unstalled()
        written, warning = pool.check(None, has_libvirt=True)
        assert (written.verdict, warning.verdict) == (Verdict.OK, Verdict.WARNING)
        assert "is nearly full" in warning.found

    assert not pool.probe().is_nearly_full


def test_check_lets_qemu_connect(ceph, ceph_host, open_pool):
    load_binding(ceph.packages)
    open_in_qemu = partial(failure_to_open, LibvirtConnection(ceph_host.uri))
    weak_key = ceph.new_key("weak", mon="allow r", osd="profile rbd pool=vms")

    def check(**changes):
        return list(open_pool(**changes).check(None, has_libvirt=True, open_in_qemu=open_in_qemu))

    findings = check()
    assert [finding.verdict for finding in findings] == [Verdict.OK, Verdict.OK], findings
    _, profile, secret = check(CEPH_USER="weak", CEPH_KEY_FILE=weak_key)
    assert "other capabilities than mon 'profile rbd'" in profile.found
    assert profile.verdict is Verdict.FAILED
    assert "with the key in libvirt's secret" in secret.found


@pytest.mark.soak
def test_check_names_what_a_plain_host_lacks(ceph, libvirt_host, open_pool):
    load_binding(ceph.packages)
    link = LibvirtConnection(libvirt_host.uri)

    def problem():
        return list(open_pool().check(None, has_libvirt=True, open_in_qemu=partial(failure_to_open, link)))[-1].found

    assert "lacks the secret" in problem()
    usage = "<usage type='ceph'><name>fleet</name></usage>"
    xml = f"<secret ephemeral='yes' private='yes'><uuid>{CEPH_SECRET_UUID}</uuid>{usage}</secret>"
    secret = link.call(lambda connection: connection.secretDefineXML(xml))
    try:
        assert "has no key" in problem()
        secret.setValue(b"key")
        assert "lacks its RBD driver" in problem()
    finally:
        secret.undefine()


@pytest.mark.soak
def test_second_cluster_is_refused_and_only_own_images_are_leftovers(ceph, ceph_pool):
    unknown = f"fleet-{ceph.node_settings()['CEPH_FLEET_ID']}.{uuid4()}.disk"
    foreign = [f"fleet-another1.{uuid4()}.disk", "vm-100-disk-0"]
    for image in (unknown, *foreign):
        ceph.run("rbd", "create", "--size", "8M", f"{ceph_pool}/{image}")
    settings = {"NODE_STORAGE_POOLS": f"vms=rbd:{ceph_pool}:40G@ceph", "NODE_DISK_RESERVATION_GB": "1"}
    wrong = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph"}

    with running_ceph(ceph.packages) as other, libvirt_node(ceph.packages, settings=settings, ceph=ceph) as node:

        def pool_of(name):
            return node.caller.get(f"/nodes/{name}")["storage_pools"]["vms"]

        wait_until(lambda: pool_of(NODE)["limit_gb"] == 39, seconds=180, what="the pool's limit")
        with joined_node(node.plane, ceph.packages, node.host.state.with_name("host-0"), wrong, ceph=other):
            wait_until(lambda: other.fsid in (pool_of("host-0")["offline"] or ""), seconds=180, what="the refusal")
            assert (pool_of(NODE)["limit_gb"], pool_of("host-0")["limit_gb"]) == (39, 0)
            [leftover] = node.caller.get("/storage/leftovers")["items"]
            assert leftover["path"] == f"{ceph_pool}/{unknown}"
            node.caller.request("DELETE", f"/storage/leftovers/{leftover['id']}")
            wait_until(lambda: ceph.run("rbd", "ls", ceph_pool).split() == foreign, seconds=60, what="the purge")
