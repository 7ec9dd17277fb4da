"""The values of the role sf_offsite, and the file that it makes of them."""

import shlex
from pathlib import Path

import pytest
import yaml

from fleet.config.offsite_file import read_offsite_file
from tests.deploy.rendering import inventory
from tests.deploy.roots import PLAYBOOKS, playbook

pytestmark = pytest.mark.system

SECRET = 'hunter2 "$HOME" \\n'
OPTIONS = ["--cacert=/etc/our ca.pem", '--option=sftp.command=ssh "backup host" -s sftp']


def test_values_are_checked_and_written_without_showing_a_secret(tmp_path: Path):
    (tmp_path / "restic.password").write_text(f"{SECRET}\n")
    good = {"sf_offsite_repository": "s3:https://s3.example.org/fleet", "sf_secrets_dir": str(tmp_path)}
    changes = [
        {"sf_offsite_environment": {"KEY": SECRET}, "sf_offsite_options": OPTIONS, "sf_offsite_keep_weekly": 0},
        {"sf_secrets_dir": str(tmp_path / "lost")},
        {"sf_offsite_environment": {"KEY": f"{SECRET}'"}},
        {"sf_offsite_environment": {"KEY": f"{SECRET}\nOTHER=1"}},
        {"sf_offsite_environment": {"A KEY": SECRET}},
        {"sf_offsite_options": "--quiet"},
        {"sf_offsite_keep_daily": -1},
    ]
    check = {"ansible.builtin.import_role": {"name": "sf_offsite", "tasks_from": "check"}}
    files = {"src": str(PLAYBOOKS / "roles/sf_offsite/templates/offsite.j2"), "dest": str(tmp_path / "offsite")}
    play = {"hosts": "all", "gather_facts": False, "tasks": [check, {"ansible.builtin.template": files}]}
    (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))
    hosts = inventory(tmp_path, [good | change for change in changes], ["control"], ansible_connection="local")

    done = playbook(tmp_path / "play.yml", hosts, "-v")

    failed = [done.counts(f"host-{number}")["failed"] for number in range(len(changes))]
    assert failed == [0, 1, 1, 1, 1, 1, 1], done.output[-4000:]
    assert "lost/restic.password is missing" in " ".join(done.output.split())
    assert "hunter2" not in done.output
    written = read_offsite_file(tmp_path / "offsite")
    assert written.variables["RESTIC_PASSWORD"] == written.variables["KEY"] == SECRET
    assert shlex.split(written.variables["OFFSITE_RESTIC_OPTIONS"]) == OPTIONS
    assert written.kept == {"daily": 7, "weekly": 0, "monthly": 6}
