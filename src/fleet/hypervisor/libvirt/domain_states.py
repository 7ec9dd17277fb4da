"""What libvirt's states and reasons mean to fleet. The numbers are those of `libvirt-domain.h`."""

from typing import Final

from fleet.model.domains.domain import DomainState, PauseReason, StopCause

# virDomainState
_STATES: Final = {
    1: DomainState.RUNNING,
    2: DomainState.RUNNING,  # blocked on a resource
    3: DomainState.PAUSED,
    4: DomainState.SHUTTING_DOWN,
    5: DomainState.SHUT_OFF,
    6: DomainState.CRASHED,  # its kernel has panicked, and its process still exists
    7: DomainState.PAUSED,
}
_PAUSED: Final = 3
_SUSPENDED_TO_MEMORY: Final = 7

# virDomainPausedReason
_PAUSE_REASONS: Final = {
    1: PauseReason.USER,
    2: None,  # migration
    3: None,  # save
    4: PauseReason.DUMP,
    5: PauseReason.IO_ERROR,
    6: PauseReason.WATCHDOG,
    7: PauseReason.FROM_SNAPSHOT,
    9: PauseReason.SNAPSHOT,
    11: None,  # starting up
    12: None,  # post-copy migration
    13: PauseReason.POSTCOPY_FAILED,
    14: PauseReason.API_ERROR,
}
_STATES_OF_PAUSES: Final = {8: DomainState.SHUTTING_DOWN, 10: DomainState.CRASHED}

# virDomainShutoffReason. 4 is left out: that guest has migrated, and runs on another host.
SAVED: Final = 5
STOP_CAUSES: Final = {
    0: StopCause.HOST,  # unknown
    1: StopCause.GUEST,
    2: StopCause.FORCED,
    3: StopCause.CRASHED,
    SAVED: StopCause.FORCED,  # unless libvirt manages the file
    6: StopCause.CRASHED,  # it failed to start
    7: StopCause.FORCED,  # reverted to a snapshot of the stopped guest
    8: StopCause.HOST,  # libvirtd has ended it
}


def domain_state(state: int, reason: int) -> DomainState:
    if state == _PAUSED:
        return _STATES_OF_PAUSES.get(reason, DomainState.PAUSED)
    return _STATES.get(state, DomainState.UNKNOWN)


def pause_reason(state: int, reason: int) -> PauseReason | None:
    """None: the domain is not paused, or only for a start, a save or a migration, which will end the pause itself."""
    if state == _SUSPENDED_TO_MEMORY:
        return PauseReason.SUSPENDED
    if domain_state(state, reason) is not DomainState.PAUSED:
        return None
    return _PAUSE_REASONS.get(reason, PauseReason.UNKNOWN)
