"""A Galera cluster of three members on loopback, without TLS."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import pymysql

from tests.provision import GALERA, required
from tests.servers import HOST, START_SECONDS_MAX, STATEMENT_SECONDS_MAX, MariaDBServer, free_port, wait_until


class Member(MariaDBServer):
    name = "galera"

    def __init__(self, node_name: str, group_port: int, group: Sequence[int], options: Sequence[str]) -> None:
        library = required(GALERA).path
        super().__init__()
        self.node_name = node_name
        self.port = free_port()
        self.address = f"{HOST}:{self.port}"
        self._start_options: list[str] = []
        provider = f"gmcast.listen_addr=tcp://{HOST}:{group_port};ist.recv_addr={HOST}:{free_port()};gcache.size=32M"
        self.options = (
            "--wsrep-on=ON",
            f"--wsrep-provider={library}",
            f"--wsrep-provider-options={provider}",
            f"--wsrep-cluster-name=fleet-{group[0]}",
            f"--wsrep-cluster-address=gcomm://{','.join(f'{HOST}:{port}' for port in group)}",
            f"--wsrep-node-name={node_name}",
            f"--wsrep-node-address={HOST}:{group_port}",
            f"--wsrep-node-incoming-address={self.address}",
            "--wsrep-sst-method=copy",
            f"--wsrep-sst-receive-address={self.address}",
            "--wsrep-slave-threads=4",
            "--binlog-format=ROW",
            "--innodb-autoinc-lock-mode=2",
            *options,
        )

    def start_with(self, *options: str) -> None:
        self._start_options = list(options)
        try:
            self.start()
        finally:
            self._start_options = []

    def isolate(self) -> None:
        """Cut it off from the other members. Clients still reach it."""
        self.sql("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'")

    def come_back(self) -> None:
        """Undo a kill, a stop, a pause or an isolation."""
        if not self.running:
            self.start_with(f"--wsrep-start-position={self._recovered_position()}")
        elif self._paused:
            self.resume()
        else:
            self.sql("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=0'")

    def sql(self, *statements: str, database: str | None = None, seconds: int = STATEMENT_SECONDS_MAX) -> Any:
        """Return the rows of the last statement."""
        with self.connect(database, seconds=seconds) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return cursor.fetchall()

    def status(self) -> dict[str, str]:
        """Empty if it does not answer."""
        try:
            return dict(self.sql("SHOW GLOBAL STATUS LIKE 'wsrep%'", seconds=3))
        except pymysql.Error:
            return {}

    def _recovered_position(self) -> str:
        """As Debian's unit finds it before each start. Without it, a crashed member needs a full copy."""
        recovery = subprocess.run(
            [*self._command(self.port), "--wsrep-recover"],
            capture_output=True,
            text=True,
            env=self.program.environment(),
            timeout=START_SECONDS_MAX,
            check=True,
        )
        return re.findall(r"Recovered position: (\S+)", recovery.stderr)[-1]

    def _command(self, port: int) -> list[str]:
        path = f"PATH={Path(__file__).parent}:{os.environ['PATH']}"  # for wsrep_sst_copy
        return ["env", path, *super()._command(port), *self._start_options]


class GaleraCluster:
    def __init__(self, *, options: Sequence[str] = ()) -> None:
        group = [free_port() for _ in range(3)]
        self.members = [Member(f"db{number}", port, group, options) for number, port in enumerate(group, 1)]

    def __enter__(self) -> Self:
        try:
            self.members[0].start_with("--wsrep-new-cluster")
            for member in self.members[1:]:
                member.start()
            self.wait_until_whole()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        for member in self.members:
            member.close()

    def create_database(self) -> str:
        name = self.members[0].create_database()
        self.wait_until_whole()
        return name

    def url(self, database: str, members: Sequence[Member] = (), user: str = "root") -> str:
        return f"mysql+pymysql://{user}@{','.join(member.address for member in members or self.members)}/{database}"

    def writer(self, database: str) -> Member:
        """The member that the ledger names. Call it while the cluster is whole."""
        query = "SELECT DISTINCT address FROM writer_slots"
        ((address,),) = self.members[0].sql("SET wsrep_sync_wait = 1", query, database=database)
        return next(member for member in self.members if member.address == address)

    def rejoin(self, member: Member) -> None:
        member.come_back()
        self.wait_until_whole()

    def wait_until_whole(self) -> None:
        """Wait until each member is in the cluster and has applied all earlier writes."""

        def is_in(member: Member) -> bool:
            try:
                member.sql("SET wsrep_sync_wait = 1", "SELECT 1 FROM mysql.wsrep_cluster", seconds=3)
            except pymysql.Error:
                return False
            status = member.status()
            return status.get("wsrep_local_state_comment") == "Synced" and status["wsrep_cluster_size"] == "3"

        wait_until(
            lambda: all(map(is_in, self.members)), seconds=START_SECONDS_MAX, what="a whole cluster", poll_seconds=0.2
        )
