"""recover-galera.yml with two of three members lost. A folder stands in for the survivor's records."""

import json

import pytest

from tests.deploy.roots import PLAYBOOKS, playbook

pytestmark = pytest.mark.system

INVENTORY = """
[mariadb]
c1 sf_address=127.0.0.1
c2 sf_address=127.0.0.2
c3 sf_address=::1
[all:vars]
ansible_connection=local
ansible_become=false
sf_mariadb_mode=galera
sf_galera_start_without_one=true
"""
NEXT_TASK = "Stop if a lost member answers"


@pytest.fixture
def recover(tmp_path):
    """No run gets the confirmation, so none changes this machine. A stand-in for `timeout` finds all ports closed."""
    (tmp_path / "hosts").write_text(INVENTORY)
    (tmp_path / "floor").write_text("2\n")
    (tmp_path / "voters").write_text("127.0.0.1:3306\n127.0.0.2:3306\n[::1]:3306\n")
    shell = tmp_path / "shell"
    shell.write_text(f'#!/bin/sh\nPATH={tmp_path}:$PATH exec /bin/sh "$@"\n')
    (tmp_path / "timeout").symlink_to("/bin/false")
    shell.chmod(0o700)

    def recover(**values):
        values |= {"sf_galera_lost": "c2,c3", "sf_galera_records": str(tmp_path)}
        values |= {"ansible_shell_executable": str(shell)}
        run = playbook(PLAYBOOKS / "recover-galera.yml", tmp_path / "hosts", "-e", json.dumps(values))
        assert run.counts("c1")["changed"] == 0
        return " ".join(run.output.split())

    return recover


def test_majority_that_can_return_is_refused_with_the_way_out(recover):
    output = recover()

    assert "-e sf_galera_erased=127.0.0.2,[::1]." in output
    assert NEXT_TASK not in output


@pytest.mark.parametrize("erased", ["c2, c3", "[::1]"])
def test_erased_hosts_do_not_count(recover, erased):
    assert "Answer yes, or add -e sf_galera_confirmed=true" in recover(sf_galera_erased=erased)
