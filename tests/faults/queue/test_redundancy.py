"""Whether Redis goes on without a host, with real sentinels."""

import pytest

from fleet.queue.redundancy import CANNOT_LIST
from tests.servers import HOST, wait_until
from tests.support.databases.sentinels import HOSTS, three_redis_hosts, why_redis_stops

pytestmark = pytest.mark.system


def test_any_host_may_go_but_no_second_one_with_the_primary():
    with three_redis_hosts() as hosts:
        wait_until(lambda: not any(why_redis_stops(hosts.url, host) for host in HOSTS), seconds=60, what="all is known")
        with hosts.sentinels[1].connect() as sentinel:
            sentinel.execute_command("ACL", "SETUSER", "default", "-sentinel|slaves")
        assert why_redis_stops(hosts.url, HOSTS[0]) == CANNOT_LIST

        hosts.sentinels[2].kill()
        hosts.servers[2].kill()

        assert why_redis_stops(hosts.url, HOSTS[2]) is None
        assert why_redis_stops(hosts.url, HOSTS[0]) == "a failover needs 2 sentinels, and only 1 would remain"


def test_replica_that_is_never_promoted_does_not_count():
    with three_redis_hosts("--replica-priority", "0") as hosts:
        assert why_redis_stops(hosts.url, HOSTS[0]) == "no other host has a Redis replica that could be promoted"


def test_single_server_is_needed_under_each_of_its_names(redis_url):
    assert [bool(why_redis_stops(redis_url, host)) for host in (HOST, "localhost", HOSTS[0])] == [True, True, False]
