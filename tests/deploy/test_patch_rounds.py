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


def test_pause_asks_for_the_health_check():
    assert FILTERS["next_step"](maintenance("running", "finished waiting") | {"paused": True}) == "check"


@pytest.mark.parametrize(
    ("answer", "waited_seconds", "ends"),
    [
        ({"idle_seconds": 0}, 9000, False),
        ({"idle_seconds": 101}, 9000, True),
        ({"idle_seconds": 9000}, 5, False),
    ],
)
def test_wait_ends_only_without_progress(answer, waited_seconds, ends):
    assert FILTERS["ends_wait"](maintenance("running", "draining") | answer, waited_seconds, 100) == ends


def run_script(name: str, stubs: str, *arguments: object) -> tuple[int, str]:
    script = f"{stubs}\n{(ROLE / 'files' / name).read_text()}"
    done = subprocess.run(
        ["bash", "-s", *map(str, arguments)], input=script, text=True, capture_output=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


def test_new_kernel_needs_room_for_itself_and_two_initrds(tmp_path):
    for name, size_mb in {"vmlinuz-1": 1, "initrd.img-1": 1, "initrd.img-2": 2}.items():
        (tmp_path / name).write_bytes(bytes(size_mb << 20))

    assert run_script("boot-room.sh", "df() { echo 5120; }", 1, tmp_path) == (0, "")
    code, output = run_script("boot-room.sh", "df() { echo 5119; }", 1, tmp_path)
    assert code == 1
    assert "has 4 MiB free, and the upgrade needs about 5 MiB" in output


def test_old_kernel_is_named(tmp_path):
    for version in ("6.1.0-9-amd64", "6.1.0-10-amd64"):
        (tmp_path / f"vmlinuz-{version}").touch()

    assert run_script("old-kernel.sh", "uname() { echo 6.1.0-10-amd64; }", tmp_path) == (0, "")
    assert "although 6.1.0-10-amd64" in run_script("old-kernel.sh", "uname() { echo 6.1.0-9-amd64; }", tmp_path)[1]


def test_needrestart_gives_a_reason_to_reboot():
    stubs = "systemctl() { :; }; find() { :; }; grep() { false; }; needrestart() { echo NEEDRESTART-SVC: a.service; }"

    assert "needrestart finds outdated code in a.service" in run_script("reboot-reasons.sh", stubs)[1]


@pytest.mark.parametrize(("state", "code"), [("Synced", 0), ("Donor/Desynced", 1), ("Initialized", 1)])
def test_galera_member_stands_in_only_if_synced(state, code):
    stubs = f"mariadb() {{ case $2 in *wsrep_on) echo 1;; *state_comment*) echo {state};; esac; }}"

    assert run_script("check-stores.sh", stubs, "mariadb")[0] == code
