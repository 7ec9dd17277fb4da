"""What the metrics say about real Galera members, through an account without privileges."""

from contextlib import closing, suppress

import pymysql
import pytest

from fleet.ledger.db import replication
from fleet.ledger.db.database import Database
from fleet.services.monitoring.replication_metrics import ReplicationGauges
from tests.servers import wait_until
from tests.support.databases.galera import GaleraCluster

pytestmark = pytest.mark.system


def test_stalled_skewed_cut_off_and_dead_members_are_named():
    with GaleraCluster() as cluster:
        first, second, third = cluster.members
        name = cluster.create_database()
        account = "watcher@'127.0.0.1'"
        table = "CREATE TABLE notes (id INT PRIMARY KEY)"
        first.sql(table, f"CREATE USER {account}", f"GRANT SELECT ON notes TO {account}", database=name)
        cluster.wait_until_whole()
        with closing(Database(cluster.url(name, user="watcher"))) as db:

            def values(metric):
                (gauge,) = [gauge for gauge in ReplicationGauges(db).collect() if gauge.name == f"fleet_{metric}"]
                return [sample.value for sample in gauge.samples]

            def reaches(metric, expected):
                wait_until(lambda: values(metric) == expected, seconds=40, what=f"{metric} is {expected}")

            def needed():
                states = replication.read(db.urls)
                return [member for member in cluster.members if replication.why_stops_without(states, member.address)]

            reaches("galera_member_serving", [1, 1, 1])
            assert values("database_semi_sync") == []
            assert max(values("galera_clock_skew_seconds")) < 0.1
            assert needed() == []

            for member in (second, third):
                member.sql("SET GLOBAL read_only = ON")
            cluster.wait_until_whole()  # the statement desyncs its member, which then passes through `Joined`
            assert needed() == [first]
            for member in (second, third):
                member.sql("SET GLOBAL read_only = OFF")

            second.sql("SET GLOBAL init_connect = 'SET timestamp = UNIX_TIMESTAMP() + 60'")
            assert values("galera_clock_skew_seconds") == pytest.approx([0, 60, 0], abs=5)

            with third.connect(name) as locker, locker.cursor() as cursor:
                cursor.execute("LOCK TABLES notes WRITE")
                with suppress(pymysql.OperationalError):  # the writes hang
                    first.sql(*(f"INSERT INTO notes VALUES ({row})" for row in range(500)), database=name, seconds=3)
                reaches("galera_member_stalling", [0, 0, 1])
                assert values("galera_writes_paused") == [1, 1, 1]
            reaches("galera_writes_paused", [0, 0, 0])

            third.isolate()
            reaches("galera_cluster_size", [2, 2, 1])
            reaches("galera_member_serving", [1, 1, 0])
            third.kill()
            assert values("galera_member_serving") == [1, 1, 0]
            assert needed() == [first, second]
