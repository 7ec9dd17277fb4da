"""Which hosts patch.yml takes next, and which it leaves out."""

import runpy
import subprocess

import pytest

from tests.deploy.roots import PLAYBOOKS

ROLE = PLAYBOOKS / "roles/sf_patch"
FILTERS = runpy.run_path(str(ROLE / "filter_plugins/sf_patch.py"))


def maintenance(state: str, node_states: str):
    return {"state": state, "nodes": [{"node": f"n{at}", "state": one} for at, one in enumerate(node_states.split())]}


@pytest.mark.parametrize(
    ("state", "node_states", "step"),
    [
        ("running", "finished waiting", "wait"),
        ("running", "ready draining", "wait"),
        ("running", "ready returning", "wait"),
        ("running", "ready skipped waiting", "patch"),
        ("cancelled", "ready waiting", "patch"),
        ("cancelled", "finished waiting", "end"),
        ("done", "finished left_out", "end"),
    ],
)
def test_next_step(state, node_states, step):
    assert FILTERS["next_step"](maintenance(state, node_states)) == step


@pytest.mark.parametrize(
    ("node_states", "hosts"),
    [
        ("ready ready ready ready", ["n2", "n3"]),
        ("ready ready finished finished", ["api"]),
        ("finished ready finished finished", ["n1"]),
        ("waiting waiting waiting waiting ready", []),
    ],
)
def test_server_hosts_go_alone_and_unknown_nodes_not_at_all(node_states, hosts):
    hostvars = {"api": {"sf_node_name": "n0"}, "n1": {}, "n2": {}, "n3": {}}
    host_of_node = FILTERS["hosts_by_node"](hostvars, hostvars)

    assert FILTERS["next_hosts"](maintenance("running", node_states), host_of_node, ["api", "n1"]) == hosts


@pytest.mark.parametrize(
    ("servers", "replicas", "source", "answer"),
    [(1, "", "", ""), (2, "", "db-1", ""), (2, "", "", "primary"), (0, "db-2", "", "primary")],
)
def test_only_a_primary_with_replicas_is_left_out(servers, replicas, source, answer):
    stubs = f"systemctl() {{ :; }}; mariadb() {{ case $2 in *HOSTS) echo {replicas};; *) echo {source};; esac; }}\n"
    script = stubs + (ROLE / "files/is-primary.sh").read_text()

    assert subprocess.check_output(["bash", "-s", str(servers)], input=script, text=True).strip() == answer
