"""What each server of `DATABASE_URL` says about its replication and its certificate. The queries need no privilege."""

import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final, NamedTuple

from sqlalchemy import URL, Connection, Engine, NullPool, create_engine
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.database_servers import WRITABLE, address_of, driver_options

TIMEOUT_SECONDS: Final = 1  # a scrape has 10 s, of which a hanging primary takes most
_TIMEOUTS: Final = dict.fromkeys(("connect_timeout", "read_timeout", "write_timeout"), TIMEOUT_SECONDS)
_STATUS: Final = """
    SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_status', 'Slaves_running', 'Slave_running',
        'wsrep_provider_name', 'wsrep_cluster_status', 'wsrep_cluster_size', 'wsrep_local_state',
        'wsrep_flow_control_active', 'wsrep_flow_control_requested')
"""
_CERTIFICATE: Final = "SHOW STATUS WHERE Variable_name IN ('Ssl_server_not_before', 'Ssl_server_not_after')"
# The role sets `pc.npvo` exactly with `sf_galera_start_without_one`, whose floor is in a file on the host.
# Its watchdog holds the named lock.
_MEMBER: Final = """
    SELECT @@timestamp AS clock, @@global.read_only AS `read_only`,
        LOCATE('pc.npvo = true', @@global.wsrep_provider_options) > 0 AS has_floor,
        IS_USED_LOCK('sf-galera-killed') IS NOT NULL AS was_killed
"""
_SERVING_STATES: Final = {"2", "4"}  # Donor, which mariabackup does not block, and Synced


@dataclass(frozen=True, slots=True)
class Primary:
    waits_for_replica: bool


@dataclass(frozen=True, slots=True)
class Replica:
    """Any server outside Galera that is read-only."""

    applies: bool
    receives_and_applies: bool


class ClockOffset(NamedTuple):
    """Bounds of a server's clock minus this process's monotonic one. Only differences between servers mean anything."""

    min_seconds: float
    max_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A server of a Galera cluster."""

    serves: bool  # it belongs to the majority, and has caught up
    cluster_size: int  # the members that it sees, with itself
    is_paused: bool  # by flow control, whichever member has asked for that
    stalls_cluster: bool  # it has asked
    clock: ClockOffset
    is_writable: bool = True  # a read-only member votes, but cannot become the writer
    has_floor: bool = False  # it serves only with a majority of all members, also of those that have left
    was_killed: bool = False  # within a day, by the role's watchdog, because it stalled the cluster


State = Primary | Replica | Member | None
"""None: the server did not answer."""


def read(urls: Sequence[URL]) -> dict[str, State]:
    """Ask all servers at once, and return their states by address."""
    with ThreadPoolExecutor(len(urls), thread_name_prefix="replication") as threads:
        return dict(zip(map(address_of, urls), threads.map(_state, urls), strict=True))


def host_of(address: str) -> str:
    return address.rpartition(":")[0]


def members_of(states: Mapping[str, State]) -> dict[str, Member]:
    return {address: state for address, state in states.items() if isinstance(state, Member)}


def is_well(state: State) -> bool:
    if isinstance(state, Member):
        return state.serves and not state.stalls_cluster
    if isinstance(state, Replica):
        return state.receives_and_applies
    return isinstance(state, Primary)


def why_stops_without(states: Mapping[str, State], host: str) -> str | None:
    """Return why writes would not go on by themselves without a host, which may be down already.

    `host` is spelled as in `DATABASE_URL`. With a port, it means only that server.
    """
    others = {address: state for address, state in states.items() if host not in {address, host_of(address)}}
    if len(others) == len(states):
        return None
    if not others:
        return "DATABASE_URL names no server on another host"
    if not any(others.values()):
        return "no other database server answers"
    if members_of(states):
        return _why_galera_stops(members_of(others), member_count=len(states))
    primaries = [state for state in others.values() if isinstance(state, Primary)]
    if not primaries:
        return "no other host has a MariaDB primary, and only an operator can promote a replica"
    has_replica = any(isinstance(state, Replica) and state.receives_and_applies for state in others.values())
    if primaries[0].waits_for_replica and not has_replica:
        return "the primary's commits wait for a replica, and no other one follows it"
    return None


def _why_galera_stops(survivors: Mapping[str, Member], member_count: int) -> str | None:
    serving = {address: member for address, member in survivors.items() if member.serves}
    if not serving:
        return "no other Galera member serves"
    # Galera needs a majority of its present members, among which an expelled host no longer counts.
    size = max(member.cluster_size for member in serving.values())
    if any(member.has_floor for member in serving.values()):
        size = max(size, member_count)
    if 2 * len(serving) <= size:
        return f"only {len(serving)} of {size} Galera members would serve, which is no majority"
    if any(member.cluster_size < len(serving) for member in serving.values()):
        return "the other Galera members do not form one cluster"
    if not any(member.is_writable for member in serving.values()):
        return "the other Galera members have `read_only` on, so none could become the writer"
    for address, member in survivors.items():
        if member.stalls_cluster:
            return f"the Galera member {address} cannot keep up, and holds up all writes"
    return None


def clock_skews(members: Mapping[str, Member]) -> dict[str, float]:
    """Return by how many seconds each clock differs from the median one, at least: a slow answer is no skew."""
    clocks = sorted((member.clock for member in members.values()), key=sum)
    if len(clocks) <= 1:
        return {}
    median = clocks[len(clocks) // 2]
    return {
        address: max(0.0, member.clock.min_seconds - median.max_seconds, median.min_seconds - member.clock.max_seconds)
        for address, member in members.items()
    }


def certificate_dates(url: URL) -> tuple[str, str] | None:
    """Return the validity of the server's certificate, as OpenSSL prints it. None: no answer, or no TLS."""
    try:
        with _engine(url).connect() as conn:
            status = {row.Variable_name: row.Value for row in conn.exec_driver_sql(_CERTIFICATE)}
    except DBAPIError:
        return None
    if not status.get("Ssl_server_not_after"):
        return None
    return status["Ssl_server_not_before"], status["Ssl_server_not_after"]


def _engine(url: URL) -> Engine:
    return create_engine(
        url,
        poolclass=NullPool,
        connect_args=driver_options(url) | _TIMEOUTS,
        isolation_level="AUTOCOMMIT",
        skip_autocommit_rollback=True,  # a Galera member that is cut off refuses a ROLLBACK
    )


def _state(url: URL) -> State:
    try:
        with _engine(url).connect() as conn:
            status = {row.Variable_name: row.Value for row in conn.exec_driver_sql(_STATUS)}
            if status.get("wsrep_provider_name") == "Galera":
                return _member(conn, status)
            is_writable = conn.exec_driver_sql("SELECT @@global.read_only").scalar() in WRITABLE
    except DBAPIError:
        return None
    if is_writable:
        return Primary(waits_for_replica=status["Rpl_semi_sync_master_status"] == "ON")
    # Slaves_running counts the appliers. Slave_running also needs a connection to the primary.
    return Replica(applies=status["Slaves_running"] != "0", receives_and_applies=status["Slave_running"] == "ON")


def _member(conn: Connection, status: Mapping[str, str]) -> Member:
    asked_at = time.monotonic()
    row = conn.exec_driver_sql(_MEMBER).one()
    answered_at = time.monotonic()
    clock_seconds = float(row.clock)
    return Member(
        serves=status["wsrep_cluster_status"] == "Primary" and status.get("wsrep_local_state") in _SERVING_STATES,
        cluster_size=int(status["wsrep_cluster_size"]),
        is_paused=status.get("wsrep_flow_control_active") == "true",
        stalls_cluster=status.get("wsrep_flow_control_requested") == "true",
        clock=ClockOffset(clock_seconds - answered_at, clock_seconds - asked_at),
        is_writable=row.read_only in WRITABLE,
        has_floor=bool(row.has_floor),
        was_killed=bool(row.was_killed),
    )
