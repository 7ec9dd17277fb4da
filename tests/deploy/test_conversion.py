"""Whose data convert-to-galera.yml gives to all members, and when it refuses."""

import runpy

import pytest

from tests.deploy.roots import PLAYBOOKS

FILTERS = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf_conversion.py"))
ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}

EMPTY = {"mode": "", "has_data": False, "has_joined": False, "other_databases": ""}
STOPPED = EMPTY | {"mode": "replication", "has_data": True, "source": ""}
READ_ONLY = STOPPED | {"writable": False}
PRIMARY = STOPPED | {"writable": True}
REPLICA_OF_B = READ_ONLY | {"source": ADDRESSES["b"]}
CONFIGURED = EMPTY | {"mode": "galera", "has_data": True}
MEMBER = CONFIGURED | {"has_joined": True}
WIKI = {"other_databases": "wiki"}


def plan(servers):
    return FILTERS["conversion_plan"](dict(zip(ADDRESSES, servers, strict=True)), ADDRESSES)


@pytest.mark.parametrize(
    ("servers", "founder", "has_begun"),
    [
        ((EMPTY, EMPTY, PRIMARY), "c", False),
        ((REPLICA_OF_B, PRIMARY | WIKI, EMPTY), "b", False),
        ((REPLICA_OF_B, CONFIGURED, REPLICA_OF_B), "b", True),
        ((READ_ONLY, MEMBER, STOPPED), None, True),
        ((CONFIGURED, MEMBER, EMPTY), None, True),
        ((EMPTY, MEMBER, EMPTY), None, True),
    ],
)
def test_only_the_primary_forms_a_cluster_and_only_once(servers, founder, has_begun):
    assert plan(servers) == {"founder": founder, "has_begun": has_begun, "faults": []}


@pytest.mark.parametrize(
    ("servers", "fault"),
    [
        ((EMPTY, EMPTY, EMPTY), "no host of the group mariadb has a ledger"),
        ((REPLICA_OF_B, READ_ONLY, EMPTY), "found: none"),
        ((PRIMARY, PRIMARY, EMPTY), "found: a, b"),
        ((CONFIGURED, EMPTY, CONFIGURED), "found: a, c"),
        ((STOPPED, PRIMARY, EMPTY), "a has a ledger, but"),
        ((PRIMARY, EMPTY, REPLICA_OF_B), "c has a ledger, but"),
        ((READ_ONLY, CONFIGURED, EMPTY), "a has a ledger, but"),
        ((REPLICA_OF_B | {"writable": True}, EMPTY, EMPTY), "is a replica of 192.0.2.2"),
        ((PRIMARY, CONFIGURED, EMPTY), "a accepts writes although"),
        ((PRIMARY, MEMBER, EMPTY), "a accepts writes although"),
        ((REPLICA_OF_B | WIKI, PRIMARY, EMPTY), "would delete its databases: wiki"),
        ((REPLICA_OF_B | WIKI, MEMBER, EMPTY), "would delete its databases: wiki"),
    ],
)
def test_data_that_could_be_lost_stops_the_conversion(servers, fault):
    refused = plan(servers)

    assert refused["founder"] is None
    assert fault in "\n".join(refused["faults"])
