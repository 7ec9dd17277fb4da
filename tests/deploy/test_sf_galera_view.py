"""The script that systemd runs before each start of a Galera member. A folder stands in for /run."""

import os
import subprocess

import pytest

from tests.deploy.roots import PLAYBOOKS

SCRIPTS = PLAYBOOKS / "roles/sf_mariadb/files"
# As in the versions of MariaDB whose galera_new_cluster does not remove its file.
STAND_INS = {
    "galera_new_cluster": """
        echo _WSREP_NEW_CLUSTER=--wsrep-new-cluster >/run/mysqld/wsrep-new-cluster
        systemctl restart mariadb
    """,
    "systemctl": """
        [ "$1" = restart ] || exit 0
        set -a
        [ ! -e /run/mysqld/wsrep-new-cluster ] || . /run/mysqld/wsrep-new-cluster
        sf-galera-view --before-start >&2 && echo mariadbd $_WSREP_NEW_CLUSTER
    """,
    "my_print_defaults": "echo --datadir=/run/data; echo --wsrep_node_incoming_address=c1:3306",
}


@pytest.fixture
def run(tmp_path):
    programs = {name: f"#!/bin/sh\n{text}" for name, text in STAND_INS.items()}
    programs |= {name: (SCRIPTS / name).read_text() for name in ("sf-galera", "sf-galera-view")}
    for name, text in programs.items():
        (tmp_path / name).write_text(text.replace("/run/", f"{tmp_path}/"))
        (tmp_path / name).chmod(0o700)
    for folder in ("mysqld", "data/mysql"):
        (tmp_path / folder).mkdir(parents=True)
    environment = {"PATH": f"{tmp_path}:{os.defpath}", "STATE_DIRECTORY": str(tmp_path)}

    def run(program, *arguments):
        command = [tmp_path / program, *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)

    return run


def test_operator_cannot_start_a_new_cluster(run, tmp_path):
    refused = run("galera_new_cluster")

    assert refused.returncode == 1
    assert "recover-galera.yml" in refused.stderr
    assert not (tmp_path / "data/gvwstate.dat").exists()

    assert run("systemctl", "restart", "mariadb").stdout == "mariadbd\n"
    assert (tmp_path / "data/gvwstate.dat").exists()


def test_founder_restarts_as_an_ordinary_member(run):
    founded = run("sf-galera", "found")

    assert (founded.returncode, founded.stdout) == (0, "mariadbd --wsrep-new-cluster\n")
    assert run("systemctl", "restart", "mariadb").stdout == "mariadbd\n"
    assert run("galera_new_cluster").returncode == 1
