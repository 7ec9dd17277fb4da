"""CPU features on real QEMU. Both hosts emulate the same CPU, so the tests change what is known about one."""

from __future__ import annotations

from dataclasses import asdict, replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.ledger.nodes import node_registry
from fleet.model.domains import cpu_features
from fleet.model.domains.shared_cpu import SharedCpu, among
from fleet.model.errors import Conflict
from fleet.model.nodes.node import Offer
from fleet.model.operations.operation import WorkResult
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.libvirt_rig import use_libvirt
from tests.support.rigs.operation_steps import assert_stays, begin, carry_on, running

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


def shared_on(driver) -> SharedCpu:
    shared = among(frozenset({Offer.reported(asdict(driver.abilities()))}), has_kvm=False)
    assert shared is not None
    return shared


def test_alike_nodes_give_a_guest_the_whole_processor_of_its_host(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1")
    driver.create(GUEST)
    of_host = driver.guest(UUID)
    driver.delete(UUID)

    driver.create(replace(GUEST, cpu_model="common", shared_cpu=shared_on(driver)))

    guest = driver.guest(UUID)
    assert guest.cpu_features == of_host.cpu_features
    assert (of_host.cpu_model, bool(guest.cpu_model)) == ("", True)


@pytest.mark.parametrize("absent_models", [(), ("Westmere",)], ids=["other microcode", "other models"])
def test_new_guest_migrates_to_a_node_that_lacks_a_feature_of_its_host(rig, uris, monkeypatch, absent_models):
    use_libvirt(rig, uris, shared=False)
    abilities = rig.driver("n2").abilities()
    older = replace(
        abilities,
        cpu_features=tuple(name for name in abilities.cpu_features if name != "tcg:aes"),
        cpu_models=tuple(name for name in abilities.cpu_models if name not in absent_models),
    )
    monkeypatch.setattr(rig.driver("n2"), "abilities", lambda: older)
    node_registry.report_worker(rig.db, "n2", asdict(older))
    uuid = running(rig, "n1", memory_mb=64)

    carry_on(rig, begin(rig, uuid, "n2"))

    instance = rig.instance(uuid)
    assert instance.node == "n2"
    assert instance.guest["cpu_model"] not in absent_models
    assert {"tcg:popcnt", "tcg:xsave"} <= set(cpu_features.of_guest(instance.guest)) <= set(older.cpu_features)
    rig.driver("n2").stop(uuid, force=True)
    rig.driver("n2").start(uuid)
    assert "tcg:aes" not in rig.driver("n2").guest(uuid).cpu_features


def test_guest_boots_without_a_feature_that_its_host_has_lost(uris, tmp_path):
    driver = open_driver(uris["n1"], tmp_path / "n1")
    shared = shared_on(driver)
    assert "avx512f" not in shared.features  # no emulator has it
    richer = SharedCpu(features=(*shared.features, "avx512f"), models=("Skylake-Server",))

    driver.create(replace(GUEST, cpu_model="common", shared_cpu=richer))

    guest = driver.guest(UUID)
    assert guest.cpu_model == "Skylake-Server"
    assert "tcg:avx512f" not in guest.cpu_features


def test_named_model_gets_those_controls_that_the_host_has(uris, tmp_path):
    """An emulator may have no real control, so another feature stands in."""
    driver = open_driver(uris["n1"], tmp_path / "n1")
    driver.create(replace(GUEST, cpu_model="qemu64", cpu_controls=("aes", "md-clear")))
    assert "tcg:aes" in driver.guest(UUID).cpu_features

    driver.stop(UUID, force=True)

    stopped = driver.guest(UUID)
    assert "tcg:aes" not in stopped.cpu_features
    assert not stopped.cpu_is_flexible


def test_stopped_guest_takes_the_processor_that_it_is_given_for_its_destination(uris, tmp_path):
    source, target = (open_driver(uri, tmp_path / name, migration_uri=uri) for name, uri in uris.items())
    shared = shared_on(source)
    spec = replace(GUEST, cpu_model="common", shared_cpu=shared, starts=False)
    source.create(spec)
    assert source.guest(UUID).cpu_is_flexible
    poorer = SharedCpu(features=tuple(name for name in shared.features if name != "aes"), models=("Nehalem", "n270"))

    target.receive(spec)
    source.migrate(MigrationSpec(UUID, target.abilities().landing, running=False, shared_cpu=poorer))

    carried = target.guest(UUID)
    target.stop(UUID, force=True)
    assert carried.cpu_features == target.guest(UUID).cpu_features
    target.start(UUID)
    guest = target.guest(UUID)
    assert (guest.cpu_model, guest.cpu_is_flexible) == ("Nehalem", False)
    assert "tcg:aes" not in guest.cpu_features
