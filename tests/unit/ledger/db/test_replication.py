"""Which hosts the database can do without, and how far its clocks differ."""

from dataclasses import replace

import pytest

from fleet.ledger.db.replication import ClockOffset, Member, Primary, Replica, clock_skews, why_stops_without

OF_THREE = Member(serves=True, cluster_size=3, is_paused=False, stalls_cluster=False, clock=ClockOffset(0, 0))
OF_TWO = replace(OF_THREE, cluster_size=2)
CUT_OFF = replace(OF_THREE, serves=False, cluster_size=1)
STALLING = replace(OF_THREE, stalls_cluster=True)
READ_ONLY = replace(OF_THREE, is_writable=False)
OWN_CLUSTER = replace(OF_THREE, cluster_size=1)
WAITING = Primary(waits_for_replica=True)
FOLLOWING = Replica(applies=True, receives_and_applies=True)
DETACHED = Replica(applies=True, receives_and_applies=False)


@pytest.mark.parametrize(
    ("servers", "needed"),
    [
        ([Primary(waits_for_replica=False)], "a"),
        ([Primary(waits_for_replica=False), FOLLOWING], "a"),
        ([WAITING, FOLLOWING], "ab"),
        ([WAITING, FOLLOWING, FOLLOWING], "a"),
        ([WAITING, DETACHED, FOLLOWING], "ac"),
        ([None, FOLLOWING, FOLLOWING], "abc"),
        ([OF_THREE], "a"),
        ([OF_THREE, OF_THREE, OF_THREE], ""),
        ([None, OF_THREE, OF_THREE], "bc"),
        ([None, OF_TWO, OF_TWO], "bc"),
        ([CUT_OFF, OF_TWO, OF_TWO], "bc"),
        ([CUT_OFF, None, None], "abc"),
        ([STALLING, OF_THREE, OF_THREE], "bc"),
        ([OF_THREE, READ_ONLY, READ_ONLY], "a"),
        ([OWN_CLUSTER, OF_TWO, OF_TWO], "bc"),
        ([None, *[replace(OF_THREE, cluster_size=4)] * 4], ""),
        ([None, None, *[OF_THREE] * 3], ""),
        ([None, None, *[replace(OF_THREE, has_floor=True)] * 3], "cde"),
        ([replace(OF_THREE, has_floor=True)] * 3, ""),
    ],
)
def test_hosts_that_the_database_needs(servers, needed):
    states = {f"{host}:3306": state for host, state in zip("abcde", servers, strict=False)}

    assert "".join(host for host in "abcdef" if why_stops_without(states, host)) == needed


def test_servers_on_one_host_are_lost_together():
    states = dict.fromkeys(["a:1", "a:2", "b:1"], OF_THREE)

    assert why_stops_without(states, "a") == "only 1 of 3 Galera members would serve, which is no majority"
    assert why_stops_without(states, "a:1") is None


@pytest.mark.parametrize(("bounds", "skew"), [((105, 106), 4), ((90, 91), 9), ((80, 100), 0)])
def test_skew_names_the_odd_clock_and_ignores_a_slow_answer(bounds, skew):
    usual = replace(OF_THREE, clock=ClockOffset(100, 101))
    odd = replace(OF_THREE, clock=ClockOffset(*bounds))

    assert clock_skews({"a": odd, "b": usual, "c": usual}) == {"a": skew, "b": 0, "c": 0}
