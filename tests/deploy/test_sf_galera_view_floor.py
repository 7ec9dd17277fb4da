"""The floor of sf-galera-view, as Galera's notification command on real members."""

import fcntl
import os
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest

from tests.deploy.roots import PLAYBOOKS
from tests.servers import wait_until
from tests.support.databases.galera import GaleraCluster

pytestmark = pytest.mark.system

SCRIPT = PLAYBOOKS / "roles/sf_mariadb/files/sf-galera-view"


def test_last_member_commits_nothing_however_late_its_script_runs(tmp_path):
    cluster = GaleraCluster()
    last, second, first = cluster.members
    last.options += (f"--wsrep-notify-cmd=env STATE_DIRECTORY={tmp_path} {SCRIPT}",)
    with cluster, ThreadPoolExecutor() as pool:
        name = cluster.create_database()
        (tmp_path / "floor").write_text("2\n")
        first.stop()
        last.sql("CREATE TABLE notes (id INT PRIMARY KEY)", "INSERT INTO notes VALUES (1)", database=name)
        wait_until(lambda: (tmp_path / "primary-size").read_text() == "2\n", seconds=60, what="a view of two")

        delay = os.open(tmp_path, os.O_RDONLY)
        try:
            fcntl.flock(delay, fcntl.LOCK_EX)
            second.stop()
            wait_until(lambda: last.status().get("wsrep_cluster_size") == "1", seconds=60, what="a view of one")
            insert = pool.submit(last.sql, "INSERT INTO notes VALUES (2)", database=name)
            waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT%'"
            wait_until(lambda: insert.done() or bool(last.sql(waiting)), seconds=60, what="the insert")
        finally:
            os.close(delay)

        with pytest.raises(pymysql.OperationalError):
            insert.result()
        wait_until(lambda: not last.running, seconds=60, what="its end")
