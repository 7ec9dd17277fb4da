"""Each way to boot a guest gives it the present DNS servers of its network. The nodes are simulated."""

from dataclasses import replace

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.networks import changes
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.lifecycle import OperationKind
from fleet.model.networks.interfaces import interfaces_of
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.operations.power.rescue import rescue_instance
from tests.support.ledger.fleet_setup import execute
from tests.support.ledger.network_setup import THREE, define
from tests.support.rigs import sites
from tests.support.rigs.domains import put
from tests.support.rigs.operation_steps import carry_on
from tests.support.services.rescue_setup import rescue_image

pytestmark = pytest.mark.system

site = sites.site
OLD = ("192.0.2.2",)
NEW = ("192.0.2.53",)


def dns_in(uuid, request):
    (interface,) = interfaces_of(uuid, request)
    return interface.dns


@pytest.fixture
def boots(monkeypatch):
    """The DNS servers in the seed at each boot. As with libvirt, only a domain without a process takes a new seed."""
    seeds = {}
    booted = []
    create = SimulatedHypervisor.create

    def is_off(driver, uuid):
        return any(domain.uuid == uuid and domain.state is DomainState.SHUT_OFF for domain in driver.domains())

    def creating(driver, spec, *args):
        seeds[spec.uuid] = dns_in(spec.uuid, spec.request)
        create(driver, spec, *args)
        if spec.starts:
            booted.append(seeds[spec.uuid])

    def changing(driver, uuid, record):
        has_later_seed = seeds[uuid] == NEW
        if is_off(driver, uuid) and not has_later_seed:
            seeds[uuid] = dns_in(uuid, record.request)
        return seeds[uuid] == dns_in(uuid, record.request)

    def noting(boot):
        def booting(driver, target, *args):
            boot(driver, target, *args)
            booted.append(seeds[getattr(target, "uuid", target)])

        return booting

    monkeypatch.setattr(SimulatedHypervisor, "create", creating)
    monkeypatch.setattr(SimulatedHypervisor, "change_networks", changing)
    for name in ("start", "reboot", "rescue"):
        monkeypatch.setattr(SimulatedHypervisor, name, noting(getattr(SimulatedHypervisor, name)))
    return booted


@pytest.fixture
def web(site, boots):
    """A guest that has booted with the old server."""
    define(site.context, **THREE, dns=list(OLD))
    site.publish("n1", "n2", storage="nfs")
    (uuid,) = site.fill(1, networks=["prod"], restart="on-failure")
    assert boots.pop() == OLD
    return uuid


def replace_server(site):
    changes.update(site.db, "prod", {"dns": list(NEW)}, by=FLEET)


def power(site, uuid, kind, *, force=False):
    site.carry_out(change_power(site.context, uuid, None, OperationKind(kind), force=force, by=FLEET).operation_id)


def halt(site, state, **fields):
    (domain,) = site.driver("n1").domains()
    put(site, "n1", replace(domain, state=state, **fields))


def watch(site):
    GuestWatcher(site.as_node("n1"), "n1", site.driver("n1")).poll()


def evacuation(site, uuid):
    site.run(site.evacuate())


def resize_and_reboot(site, uuid):
    resize_instance(site.context, uuid, {"memory_mb": 1024}, by=FLEET)
    site.work()
    power(site, uuid, "reboot")


def restart_after_crash(site, uuid):
    halt(site, DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)
    watch(site)
    site.work()


def start_after_restart_of_host(site, uuid):
    halt(site, DomainState.SHUT_OFF, stopped_by=StopCause.HOST)
    watch(site)
    site.work()


def resize_after_restart_of_host(site, uuid):
    resize_instance(site.context, uuid, {"disk_gb": 2}, by=FLEET)
    halt(site, DomainState.SHUT_OFF, stopped_by=StopCause.HOST)
    site.work()


def start_after_panic(site, uuid):
    halt(site, DomainState.CRASHED)
    execute(site.db, "UPDATE instances SET pause_reason = :reason", reason=str(PauseReason.PANICKED))
    power(site, uuid, "start")


def start_after_migration(site, uuid):
    power(site, uuid, "stop")
    carry_on(site, migrate_instance(site.context, site.instance(uuid), "n2", by=FLEET).operation_id)
    site.work()
    power(site, uuid, "start")


def rescue(site, uuid):
    rescue_image(site.db)
    power(site, uuid, "stop")
    site.carry_out(rescue_instance(site.context, uuid, None, "tools", by=FLEET).operation_id)


@pytest.mark.parametrize(
    "boot",
    [
        evacuation,
        resize_and_reboot,
        restart_after_crash,
        start_after_restart_of_host,
        resize_after_restart_of_host,
        start_after_panic,
        start_after_migration,
        rescue,
    ],
)
def test_guest_boots_with_the_present_server(site, web, boots, boot):
    replace_server(site)

    boot(site, web)

    assert (boots, dns_in(web, site.instance(web).request)) == ([NEW], NEW)


def test_create_and_fork_get_a_server_that_has_changed_since_their_request(site, web, boots):
    site.create("db", networks=["prod"])
    fork(site.context, web, fork_request(site.instance(web), "copy"), by=FLEET)
    replace_server(site)

    site.work()

    assert (boots, dns_in(web, site.instance(web).request)) == ([NEW, NEW], OLD)


def test_guest_that_does_not_boot_keeps_its_server(site, web, boots):
    replace_server(site)
    resize_instance(site.context, web, {"disk_gb": 2}, by=FLEET)
    site.work()
    halt(site, DomainState.PAUSED, paused_by=PauseReason.USER)
    watch(site)
    power(site, web, "start")
    power(site, web, "stop")

    evacuation(site, web)

    instance = site.instance(web)
    assert (instance.node, dns_in(web, instance.request)) == ("n2", OLD)
