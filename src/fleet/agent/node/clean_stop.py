"""Tells the control plane that a node's daemon stops on purpose, so that its silence is not taken for a failure."""

import subprocess
from threading import Thread
from typing import Final

from fleet.services.base.calls import ControlPlane
from fleet.services.inventory import sample_calls
from fleet.telemetry import get_logger, logged_errors

SECONDS_MAX: Final = 3.0
SYSTEMCTL_SECONDS_MAX: Final = 1.5

_log = get_logger(__name__)


def announce(control: ControlPlane, node: str) -> None:
    """A control plane that does not answer must not hold up the shutdown."""

    def call() -> None:
        with logged_errors(_log, "stop.not_announced", node=node):
            control.call(sample_calls.announce_stop, node)
            if _is_host_shutting_down():
                control.call(sample_calls.announce_shutdown, node)

    thread = Thread(target=call, name="announcement", daemon=True)
    thread.start()
    thread.join(SECONDS_MAX)


def _is_host_shutting_down() -> bool:
    """In doubt it is not, because fleet never cuts the power of a host whose daemons were only stopped."""
    command = ["systemctl", "is-system-running"]
    try:
        answer = subprocess.run(command, capture_output=True, text=True, timeout=SYSTEMCTL_SECONDS_MAX, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return answer.stdout.strip() == "stopping"
