"""The real fence_ipmilan with the role's wrapper. A stand-in for ipmitool records what it gets."""

import os
from pathlib import Path

import pytest

from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import Power
from fleet.services.fencing.fence_agent import read_power
from tests.provision import FENCE_AGENTS, required
from tests.support.hosts.fence_agents import PASSWORD

pytestmark = pytest.mark.system

FILES = Path(__file__).parents[2] / "deploy/ansible/roles/sf/files"
IPMITOOL = """#!/bin/sh
echo "$@" > "$0.arguments"
printf %s "$IPMITOOL_PASSWORD" > "$0.password"
echo 'Chassis Power is on'
"""


@pytest.mark.parametrize("option", ["password", "passwd"])
def test_password_is_on_no_command_line(option, tmp_path, monkeypatch):
    ipmitool = tmp_path / "ipmitool"
    ipmitool.write_text(IPMITOOL)
    ipmitool.chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{FILES}", prepend=os.pathsep)
    agent = required(FENCE_AGENTS).path.with_name("fence_ipmilan")
    device = FenceDevice(str(agent), {"ip": "127.0.0.1", "username": "fleet", option: PASSWORD})

    assert read_power(device, lambda: None) is Power.ON

    arguments = ipmitool.with_suffix(".arguments").read_text()
    assert PASSWORD not in arguments
    assert arguments.endswith(" -E\n")
    assert ipmitool.with_suffix(".password").read_text() == PASSWORD
