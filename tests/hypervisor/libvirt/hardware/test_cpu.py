"""CPU features on real QEMU. Both hosts emulate the same CPU, so the tests change what is known about one."""

from __future__ import annotations

from dataclasses import asdict, replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger.nodes import node_registry
from fleet.model.domains import cpu_features
from fleet.model.errors import Conflict
from fleet.model.operations.operation import WorkResult
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.libvirt_rig import use_libvirt
from tests.support.rigs.operation_steps import assert_stays, begin, running

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris
rig = libvirt_rig.rig


def test_missing_feature_refuses_the_request_or_else_the_prepare_step(rig, uris, monkeypatch):
    use_libvirt(rig, uris, shared=False)
    uuid = running(rig, "n1", memory_mb=64)
    abilities = rig.driver("n2").abilities()
    assert abilities.emulated
    assert {"tcg:sse2", "tcg:aes"} <= set(cpu_features.of_guest(rig.instance(uuid).guest)) <= {*abilities.cpu_features}
    older = replace(abilities, cpu_features=tuple(name for name in abilities.cpu_features if name != "tcg:aes"))

    operation = begin(rig, uuid, "n2")
    monkeypatch.setattr(rig.driver("n2"), "abilities", lambda: older)
    assert rig.carry_out(operation) is WorkResult.FAILED
    assert "the destination lacks CPU features of the guest: aes." in rig.operation(operation).error
    assert not (rig.folder / "n2/guests" / uuid).exists()
    assert_stays(rig, uuid, "n1")

    node_registry.report_worker(rig.db, "n2", asdict(older))
    with pytest.raises(Conflict, match=r"node n2 lacks CPU features of the guest: aes\."):
        begin(rig, uuid, "n2")


def test_named_model_needs_only_its_own_features(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1")
    driver.create(replace(GUEST, cpu_model="qemu64"))

    features = driver.guest(UUID).cpu_features

    assert "tcg:sse2" in features
    assert "tcg:aes" not in features


def test_stopped_guest_travels_without_the_cpu_of_its_host_and_keeps_its_definition(uris, tmp_path):
    source, target = (open_driver(uri, tmp_path / name, migration_uri=uri) for name, uri in uris.items())
    spec = replace(GUEST, request={"max_memory_mb": 1024, "max_cpus": 2})
    source.create(spec)
    source.stop(UUID, force=True)
    assert source.guest(UUID).cpu_features == ()

    target.receive(spec)
    source.migrate(MigrationSpec(UUID, target.abilities().landing, running=False))

    arrived = import_libvirt()[0].open(uris["n2"]).lookupByUUIDString(UUID)
    assert ET.fromstring(arrived.XMLDesc(0)).findtext("cpu/model") == "qemu64"
    target.stop(UUID, force=True)
    assert ET.fromstring(arrived.XMLDesc(0)).find("cpu").get("mode") == "host-model"
