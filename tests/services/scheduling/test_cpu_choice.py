"""Processors in a fleet whose node n1 is newer than the others."""

from dataclasses import replace

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.nodes import node_registry
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.shared_cpu import SharedCpu
from fleet.model.errors import Conflict
from fleet.services.runtime import cluster_config
from fleet.services.scheduling import cpu_choice
from fleet.services.scheduling.cpu_choice import CpuChoice
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import begin, carry_on, running

pytestmark = pytest.mark.system

OLD = {"cpu_models": ["Westmere"], "cpu_features": ["kvm", "aes", "lm", "spec-ctrl"]}
NEW = {"cpu_models": ["Haswell", "Westmere"], "cpu_features": [*OLD["cpu_features"], "avx2", "md-clear"]}
SHARED = SharedCpu(features=("aes", "lm", "spec-ctrl"), models=("Westmere",))
OF_NEW = {"machine": "pc-q35-7.2", "cpu_model": "Haswell", "cpu_features": "kvm avx2 lm"}

site = sites.site_on_emptied_ledger


def report(site, name, processor):
    node_registry.report_worker(site.db, name, {"networks": ["lan"], "landing": {"uri": name}, **processor})
    site.context.views.peek()


@pytest.fixture(autouse=True)
def specs(site, monkeypatch):
    """What the drivers were given to create and to migrate."""
    given = []

    def note(name):
        original = getattr(SimulatedHypervisor, name)

        def call(driver, spec, *others):
            given.append(spec)
            original(driver, spec, *others)

        monkeypatch.setattr(SimulatedHypervisor, name, call)

    note("create")
    note("migrate")
    report(site, "n1", NEW)
    for name in sites.OTHERS:
        report(site, name, OLD)
    return given


def test_new_guest_gets_what_cordoned_nodes_have_too(site, specs):
    site.schedule("cordoned", *sites.OTHERS)

    running(site, "n1")

    assert (specs[0].cpu_model, specs[0].shared_cpu) == ("common", SHARED)


@pytest.mark.parametrize(("setting", "controls"), [("Haswell", ("spec-ctrl",)), ("host-model", ())])
def test_model_of_the_operator_stays_and_gets_the_controls_of_all_nodes(site, specs, setting, controls):
    cluster_config.put(site.db, "CPU_MODEL", setting, by="")
    site.context.configuration.forget()

    running(site, "n1")

    assert (specs[0].cpu_model, specs[0].shared_cpu, specs[0].cpu_controls) == (setting, None, controls)


def test_recovered_guest_keeps_its_processor_where_the_node_has_it(site):
    instance = site.instance(running(site, "n1"))
    report(site, "n2", NEW)

    def on(node, facts):
        node_id = node_registry.get(site.db, node).node_id
        return cpu_choice.for_recovered_guest(site.context, replace(instance, guest=facts), node_id)

    assert on("n2", OF_NEW) == CpuChoice("common", SharedCpu(features=("avx2", "lm"), models=("Haswell",)))
    assert on("n3", OF_NEW) == CpuChoice("common", SHARED)
    assert on("n3", {"machine": "pc-q35-7.2", "cpu_features": "kvm avx2 lm"}) == CpuChoice("host-model")


@pytest.mark.parametrize(("destination", "expected"), [(OLD, SHARED), (NEW, None)])
def test_stopped_guest_gets_another_processor_only_on_an_older_node(site, specs, monkeypatch, destination, expected):
    seen = GuestInfo(cpu_model="Haswell", cpu_features=("kvm", "avx2", "lm"))
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: seen)
    uuid = running(site, "n1")
    with pytest.raises(Conflict, match="avx2"):
        begin(site, uuid, "n2")
    report(site, "n2", destination)
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda *_: replace(seen, cpu_is_flexible=True))
    site.stop(uuid)
    site.work()

    carry_on(site, begin(site, uuid, "n2"))

    assert (site.instance(uuid).node, specs[-1].shared_cpu) == ("n2", expected)
