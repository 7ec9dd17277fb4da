"""Which time service the role sf_time keeps."""

import os
import subprocess

import pytest

from tests.deploy import images
from tests.deploy.container_hosts import boot
from tests.deploy.roots import PLAYBOOKS
from tests.deploy.site import wait_until

SCRIPT = PLAYBOOKS / "roles/sf_time/files/time-service.sh"
# Answers `systemctl show --property=NAME UNIT` from a file that has the unit's properties.
SYSTEMCTL = '#!/bin/sh\ngrep -s "^${2#*=}=" "$3" || echo "${2#*=}="\n'
RUNNING = "ActiveState=active\nUnitFileState=enabled\n"
DISABLED = "ActiveState=inactive\nUnitFileState=disabled\n"
FAILED = "ActiveState=failed\nUnitFileState=enabled\n"
MASKED = "ActiveState=inactive\nUnitFileState=masked\n"


@pytest.mark.parametrize(
    ("units", "is_container", "expected"),
    [
        ({}, False, "missing"),
        ({}, True, "container"),
        ({"systemd-timesyncd": MASKED}, False, "missing"),
        ({"systemd-timesyncd": RUNNING, "chrony": DISABLED}, False, "systemd-timesyncd"),
        ({"ntpsec": FAILED, "chrony": DISABLED}, False, "ntpsec"),
        ({"systemd-timesyncd": DISABLED, "chrony": DISABLED}, False, "chrony"),
    ],
)
def test_service_of_the_site_is_kept(tmp_path, units, is_container, expected):
    programs = {"systemctl": SYSTEMCTL, "systemd-detect-virt": f"#!/bin/sh\n{str(is_container).lower()}\n"}
    for name, text in programs.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    for unit, properties in units.items():
        (tmp_path / f"{unit}.service").write_text(properties)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}

    assert subprocess.check_output(["sh", SCRIPT], cwd=tmp_path, env=environment, text=True).strip() == expected


# The container passes for a machine. It may not set this machine's clock, so chronyd only watches it.
DISGUISE = """
printf '#!/bin/sh\\nexit 1\\n' > /usr/local/bin/systemd-detect-virt
chmod +x /usr/local/bin/systemd-detect-virt
mkdir /etc/systemd/system/chrony.service.d
cat > /etc/systemd/system/chrony.service.d/watch.conf <<END
[Unit]
ConditionCapability=
[Service]
ExecStart=
ExecStart=!/usr/sbin/chronyd -x
END
"""


@pytest.mark.soak
def test_host_without_a_service_gets_chrony_which_survives_a_boot():
    with boot({"c1": 12}, empty=True) as site:
        host = site.hosts["c1"]
        host.offer(images.further_packages(host.release, "chrony"))
        host.run(DISGUISE)
        site.write_inventory()
        playbook = site.folder / "time.yml"
        playbook.write_text("- {hosts: all, gather_facts: false, roles: [sf_defaults, sf_time]}")
        assert host.run("sh -s", stdin=SCRIPT.read_text()) == "missing"

        first = site.play(playbook)
        assert first.returncode == 0, first.output
        assert host.unit("chrony", "ActiveState") == "active"
        assert site.play(playbook).counts("c1")["changed"] == 0

        host.reboot()
        wait_until(lambda: host.unit("chrony", "ActiveState") == "active", "chrony runs again", 60)
