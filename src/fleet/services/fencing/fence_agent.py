"""Runs a ClusterLabs fence agent. It gets no arguments, and reads `name=value` lines from its standard input.

| action | exit code 0 | exit code 2 | other  |
|--------|-------------|-------------|--------|
| off    | success     | broken      | failed |
| on     | success     | failed      | failed |
| status | it is on    | it is off   | failed |

An agent may print a password in any encoding, even one that only its `password_script` knows. So none of its output is
kept: known phrases only select a hint.
"""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from tempfile import TemporaryFile
from typing import Final

from fleet.model.fencing.fence_devices import FenceDevice, canonical
from fleet.model.fencing.fencing import Power

SECONDS_MAX: Final = 120
WATCH_SECONDS: Final = 1.0
OUTPUT_BYTES_MAX: Final = 65_536
IPMITOOL_WRAPPER: Final = "sf-ipmitool"  # the playbooks install it
_IPMITOOL_AGENTS: Final = frozenset(
    {"fence_ipmilan", "fence_ipmilanplus", "fence_idrac", "fence_ilo3", "fence_ilo4", "fence_ilo5", "fence_imm"}
)
_POWER_OF_STATUS: Final = {0: Power.ON, 2: Power.OFF}
_PRIVATE_VARIABLES: Final = ("FLEET_", "DATABASE_URL", "REDIS_URL", "AUTH_SECRET", "METRICS_TOKEN", "NOTIFY_SOCKET")
_HINTS: Final = {
    b"Ignoring unknown option": "it does not know one of its options",
    b"You have to ": "it lacks a required option",
    b"Unable to connect/login": "it could not connect or log in",
    b"CERTIFICATE_VERIFY_FAILED": "it does not trust the device's certificate",
    b"Connection timed out": "the device did not answer",
    b"Connection lost": "it lost the connection",
    b"Unable to obtain correct plug status": "it could not read the power state; check address, login and plug",
    b"Timed out waiting to power OFF": "the power was still on after its `power_timeout`",
    b"Timed out waiting to power ON": "the power was still off after its `power_timeout`",
    b"correct privileges": "its user lacks a privilege",
    b"not found or not accessible": "a program that it needs, such as ipmitool, is missing",
    b"Cannot run command": "a program that it needs, such as snmpget of the package snmp, is missing",
}


class AgentFailed(Exception):
    """The message has no text from the agent or its options."""


class AgentBroken(AgentFailed):
    """Many programs exit with 2 whatever they are asked, as after a syntax error. Their `status` would read as off."""


def power_off(device: FenceDevice, watch: Callable[[], None]) -> None:
    """`watch` is called before and while the agent runs. An exception from it kills the agent."""
    code, failure = _run(device, "off", watch, SECONDS_MAX)
    if _POWER_OF_STATUS.get(code) is Power.OFF:
        raise AgentBroken(str(failure))
    if code != 0:
        raise failure


def power_on(device: FenceDevice, watch: Callable[[], None]) -> None:
    code, failure = _run(device, "on", watch, SECONDS_MAX)
    if code != 0:
        raise failure


def read_power(device: FenceDevice, watch: Callable[[], None], seconds: float | None = None) -> Power:
    code, failure = _run(device, "status", watch, seconds or SECONDS_MAX)
    if code not in _POWER_OF_STATUS:
        raise failure
    return _POWER_OF_STATUS[code]


def _hide_password(device: FenceDevice) -> tuple[dict[str, str], dict[str, str]]:
    """Return the agent's options and further variables. Some agents would put the password on a command line."""
    options = {canonical(name): value for name, value in device.options.items()}
    wrapper = shutil.which(IPMITOOL_WRAPPER) if device.agent.rpartition("/")[2] in _IPMITOOL_AGENTS else None
    has_own_way = options.keys() & {"ipmitool_path", "use_sudo", "password_script", "passwd_script"}
    if wrapper is None or has_own_way or "password" not in options:
        return dict(device.options), {}
    public = {name: value for name, value in device.options.items() if canonical(name) != "password"}
    return {**public, "ipmitool_path": wrapper}, {"IPMITOOL_PASSWORD": options["password"]}


def _run(device: FenceDevice, action: str, watch: Callable[[], None], seconds: float) -> tuple[int, AgentFailed]:
    """Return the exit code, and the error to raise if that is the wrong one."""
    options, variables = _hide_password(device)
    lines = "".join(f"{name}={value}\n" for name, value in {**options, "action": action}.items())
    environment = {name: value for name, value in os.environ.items() if not name.startswith(_PRIVATE_VARIABLES)}
    watch()
    # With a pipe, a background process of the agent would delay its end.
    with TemporaryFile() as output:
        try:
            process = subprocess.Popen(
                [device.agent],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env=environment | variables,
                start_new_session=True,
            )
        except OSError as error:
            raise AgentFailed(f"the agent cannot be started: {error.strerror}") from None
        deadline = time.monotonic() + seconds
        unsent: bytes | None = lines.encode()
        try:
            while process.returncode is None:
                try:
                    process.communicate(unsent, WATCH_SECONDS)
                except subprocess.TimeoutExpired:
                    unsent = None
                    if time.monotonic() >= deadline:
                        raise AgentFailed(f"action={action} was killed after {seconds:g} s") from None
                    watch()
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)  # also its helpers, such as ipmitool
            process.wait()
        output.seek(0)
        printed = output.read(OUTPUT_BYTES_MAX)
    hints = [hint for phrase, hint in _HINTS.items() if phrase in printed]
    message = "; ".join([f"action={action} exited with code {process.returncode}", *hints])
    return process.returncode, AgentFailed(message)
