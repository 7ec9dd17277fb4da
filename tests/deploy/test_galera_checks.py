"""What the playbooks refuse of database servers, and which member a forced start takes."""

import runpy

import pytest

from tests.deploy.roots import PLAYBOOKS

FILTERS = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_galera.py"))["FilterModule"]().filters()
EMPTY = {
    "mode": "",
    "has_data": False,
    "has_joined": False,
    "in_cluster": False,
    "synced": False,
    "members": "",
    "other_databases": "",
    "series": "10.11",
}
SINGLE = EMPTY | {"mode": "replication", "has_data": True}
STOPPED = EMPTY | {"mode": "galera", "has_data": True, "has_joined": True}
SYNCED = STOPPED | {"in_cluster": True, "synced": True, "members": "a:3306,b:3306"}


def faults(servers, *, group="abc", rebuilt=""):
    return "\n".join(FILTERS["sf_galera_faults"](servers, list(group), rebuilt=rebuilt))


@pytest.mark.parametrize("size", range(1, 8))
@pytest.mark.parametrize("first", [EMPTY, SINGLE])
def test_only_three_or_five_hosts_form_a_cluster(size, first):
    group = "abcdefg"[:size]
    expected = "" if size in {3, 5} else f"Galera needs three or five hosts in the group mariadb, which has {size}"

    assert faults(dict.fromkeys(group, EMPTY) | {"a": first}, group=group) == expected


def test_different_series_form_no_cluster():
    assert "b has 10.11, c has 11.8" in faults({"a": EMPTY, "b": EMPTY, "c": EMPTY | {"series": "11.8"}})


def test_a_formed_cluster_gets_only_warnings():
    servers = {"a": STOPPED, "b": EMPTY | {"series": "11.8"}}

    assert faults(servers, group="ab") == ""
    assert len(FILTERS["sf_galera_flaws"](servers, 2)) == 2


def test_a_limit_cannot_hide_the_members_that_have_data():
    assert "--limit" in faults({"a": EMPTY})
    assert faults({"a": SYNCED}) == ""


def test_a_copy_replaces_no_other_database():
    assert "delete its databases: wiki" in faults({"a": SYNCED, "c": EMPTY | {"other_databases": "wiki"}})


def test_a_rebuild_needs_another_synced_member():
    servers = {"a": SYNCED, "b": STOPPED}

    assert "would erase a" in faults(servers, rebuilt="a")
    assert faults(servers, rebuilt="b") == ""


def test_a_running_member_cannot_leave_the_inventory():
    assert "b:3306 is in the cluster" in faults({"a": SYNCED}, group="acd")


@pytest.mark.parametrize(
    ("server", "modes", "advice"),
    [
        (SINGLE, {"a": "galera"}, "run convert-to-galera.yml"),
        (STOPPED, {"a": "replication"}, "set sf_mariadb_mode: galera"),
        (EMPTY, {"a": "Galera"}, "accepted is replication or galera"),
        (EMPTY, {"a": "galera", "b": "replication"}, "set it for the group all"),
    ],
)
def test_a_wrong_mode_is_refused(server, modes, advice):
    (fault,) = FILTERS["sf_mode_faults"]({"a": server}, modes, converting=False)

    assert advice in fault


def test_only_a_conversion_changes_the_mode():
    assert FILTERS["sf_mode_faults"]({"a": SINGLE}, {"a": "galera"}, converting=True) == []
    assert FILTERS["sf_mode_faults"]({"a": SINGLE}, {"a": "replication"}, converting=False) == []


@pytest.mark.parametrize(
    ("positions", "newest"),
    [
        ({"a": "u:9", "b": "u:10", "c": ""}, "b"),
        ({"a": "0:-1", "b": "u:3"}, "b"),
        ({"a": "u:9", "b": "v:10"}, ""),
        ({"a": "", "b": "0:-1"}, ""),
    ],
)
def test_a_forced_start_takes_the_newest_member_of_one_history(positions, newest):
    assert FILTERS["sf_galera_newest"](positions) == newest


def members(hosts):
    return [f"{host}:3306" for host in hosts]


@pytest.mark.parametrize(
    ("floor", "recorded", "voters", "harmless", "rivals"),
    [
        ("2", "abc", "abc", "a", "bc"),
        ("2", "abc", "abc", "ab", ""),
        ("3", "abcde", "abcde", "ab", "cde"),
        ("3", "abcde", "abcde", "abc", ""),
        ("2", "abc", "a", "a", "bc"),  # the lost hosts have left the inventory
        ("2", "abc", "", "a", "bc"),  # the setting is off only in the inventory
        ("", "", "abc", "a", "bc"),  # the survivor has lost its records
        ("", "abc", "", "a", ""),  # without the setting, no member votes
        ("0", "abc", "", "a", ""),
    ],
)
def test_a_forced_start_leaves_out_no_majority_of_voters(floor, recorded, voters, harmless, rivals):
    records = [floor, "1e0a3c5e-aaaa-11f1-8000-000000000000", *members(recorded)]

    assert FILTERS["sf_galera_rivals"](records, members(voters), harmless=list(harmless)) == list(rivals)
