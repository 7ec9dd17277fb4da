"""The script that systemd runs before each start of a Galera member."""

import os
import subprocess

import pytest

from tests.deploy.roots import PLAYBOOKS

SCRIPT = PLAYBOOKS / "roles/sf_mariadb/files/sf-galera-view"


@pytest.mark.parametrize(("option", "starts"), [("", True), ("--wsrep-new-cluster", False)])
def test_operator_cannot_start_a_new_cluster(tmp_path, option, starts):
    defaults = tmp_path / "my_print_defaults"
    defaults.write_text(f"#!/bin/sh\necho --datadir={tmp_path}\necho --wsrep_node_incoming_address=c1:3306\n")
    defaults.chmod(0o700)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "STATE_DIRECTORY": str(tmp_path), "_WSREP_NEW_CLUSTER": option}

    done = subprocess.run(
        ["bash", SCRIPT, "--before-start"], env=environment, capture_output=True, text=True, timeout=60, check=False
    )

    assert (done.returncode == 0) is starts, done.stderr
    assert (tmp_path / "gvwstate.dat").exists() is starts
    assert ("recover-galera.yml" in done.stderr) is not starts
