"""fleet's tables agree with the constants of libvirt's own Python module."""

from fleet.hypervisor.libvirt.domain_states import STOP_CAUSES, domain_state, pause_reason
from fleet.model.domains.domain import DomainState
from tests.hypervisor.libvirt_driver import load_binding


def constants(libvirt, prefix):
    return {
        name.removeprefix(prefix).lower(): value for name, value in vars(libvirt).items() if name.startswith(prefix)
    }


def test_each_pause_has_libvirts_name_unless_it_ends_by_itself(host_packages):
    libvirt = load_binding(host_packages)
    paused = libvirt.VIR_DOMAIN_PAUSED
    reasons = constants(libvirt, "VIR_DOMAIN_PAUSED_")
    other_states = {"crashed": DomainState.CRASHED, "shutting_down": DomainState.SHUTTING_DOWN}
    hidden = {"migration", "postcopy", "save", "starting_up", *other_states}

    for name, reason in reasons.items():
        assert domain_state(paused, reason) is other_states.get(name, DomainState.PAUSED)
        assert pause_reason(paused, reason) == (None if name in hidden else name.replace("ioerror", "io_error"))
    assert pause_reason(libvirt.VIR_DOMAIN_PMSUSPENDED, 0) == "suspended"


def test_each_way_of_stopping_has_a_cause_unless_the_guest_runs_elsewhere(host_packages):
    reasons = constants(load_binding(host_packages), "VIR_DOMAIN_SHUTOFF_")
    assert [name for name, reason in reasons.items() if reason not in STOP_CAUSES] == ["migrated"]
