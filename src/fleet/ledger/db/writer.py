"""One writer among the members of a Galera cluster, where a row lock holds on one member only (docs/adr/0056).

All rows of `writer_slots` name the current term: a member and an epoch. Every transaction stamps one row before its
COMMIT, and a new term changes all rows. So of a transaction and a new term that overlap, Galera rejects one. Once the
new term is committed, a COMMIT in doubt is either visible or never happens.

| a new connection finds that the writer is              | it                                           |
|--------------------------------------------------------|----------------------------------------------|
| this member                                            | binds its session to the term                |
| not named yet, or no longer in the cluster             | takes over                                   |
| another member                                         | tries the other addresses of `DATABASE_URL`  |
| ... and all of them lead to other members              | takes over, since a proxy has chosen         |
| ... and one has too many connections                   | fails, since the load would follow it        |
| ... and one fails, but the writer has committed lately | fails, since the writer serves other clients |
| ... and one fails, and the writer is silent            | takes over                                   |
| a member whose disk this process has found full        | takes over                                   |

These rules only keep the writer in place. Safety depends on the stamp alone.
The functions take the driver's connection, because most run before SQLAlchemy gets it.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import pymysql
from pymysql.constants import ER
from sqlalchemy.schema import CreateTable

from fleet.ledger.db.driver_errors import OUTSIDE_CLUSTER, TOO_MANY_CONNECTIONS
from fleet.telemetry import get_logger

TERM: Final = "fleet_term"  # key in `Connection.info`: the term of the session; absent without Galera
SLOTS: Final = 64  # so that concurrent transactions rarely wait for the same row
SILENT_SECONDS: Final = 10  # the leading reconciler commits more often
TAKEOVER_TRIES_MAX: Final = 8  # a takeover loses against each commit of a live writer that is ordered before it
SYNC_WAIT: Final = "wsrep_sync_wait = 1"  # a read waits for all that the cluster has committed, and fails outside it

_NOW: Final = "UNIX_TIMESTAMP() * 1000000"
STAMP: Final = (
    f"UPDATE writer_slots SET stamps = stamps + 1, stamped_at = {_NOW} "
    f"WHERE slot = MOD(CONNECTION_ID(), {SLOTS}) AND member = @fleet_member AND epoch = @fleet_epoch"
)
# Only an error keeps the COMMIT of the same round trip from running, and SIGNAL has no condition outside a stored
# program. So this sets a variable either to its default or to an invalid value, which gives the error `DEPOSED`.
REQUIRE_STAMP: Final = "SET unique_checks = IF(ROW_COUNT() = 1, 'ON', 'deposed')"
_READ: Final = f"""
    SET STATEMENT {SYNC_WAIT} FOR
    SELECT MAX(member), COALESCE(MAX(epoch), 0), MAX(address), COUNT(*), {_NOW} - MAX(stamped_at), SUM(stamps)
    FROM writer_slots
"""
_LOCK: Final = "SELECT COALESCE(MAX(epoch), 0) FROM writer_slots FOR UPDATE"
_ROWS: Final = ", ".join(f"({slot}, %(member)s, %(address)s, %(epoch)s, {_NOW})" for slot in range(SLOTS))
_APPOINT_FIRST: Final = f"INSERT INTO writer_slots (slot, member, address, epoch, stamped_at) VALUES {_ROWS}"
_APPOINT: Final = f"""
    {_APPOINT_FIRST}
    ON DUPLICATE KEY UPDATE member = %(member)s, address = %(address)s, epoch = %(epoch)s, stamped_at = {_NOW}
"""
_STATUS: Final = """
    SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_status', 'wsrep_gcomm_uuid', 'wsrep_incoming_addresses',
        'wsrep_local_index', 'wsrep_local_state_comment')
"""
_log = get_logger(__name__)


class Term(NamedTuple):
    member: str | None  # None: no writer is named
    epoch: int


@dataclass(frozen=True, slots=True)
class Writer:
    term: Term
    address: str | None
    is_silent: bool  # by the time of its last stamp, which may be in the future
    stamps: int = 0  # grows with each commit


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """Addresses are whatever the operator has set, and may all be equal. So only the uuid identifies a member."""

    uuid: str
    address: str
    other_addresses: list[str]
    is_synced: bool


class WriterElsewhere(Exception):
    def __init__(self, writer: Writer) -> None:
        super().__init__(f"the writer is {writer.address}")
        self.writer = writer


def attach(connection: Any, depose: Term | None) -> Term:
    """Bind a new session to the term of its member, or raise `WriterElsewhere`. `depose` may end while it is live."""
    for _ in range(TAKEOVER_TRIES_MAX):
        writer = _read_or_create(connection)
        member = member_of(connection)
        if writer.term.member == member.uuid:
            _query(connection, "SET @fleet_member = %(member)s, @fleet_epoch = %(epoch)s", writer.term._asdict())
            return writer.term
        if writer.address in member.other_addresses and writer.term != depose:
            raise WriterElsewhere(writer)
        appoint(connection, member, after=writer)
    raise pymysql.OperationalError(OUTSIDE_CLUSTER, "another member of the Galera cluster keeps writing")


def may_depose(writer: Writer, failures: Collection[pymysql.Error]) -> bool:
    """Decide about a writer that is in the cluster, but at none of the addresses that answered."""
    if any(failure.args[0] in TOO_MANY_CONNECTIONS for failure in failures):
        return False
    return writer.is_silent or not failures


def appoint(connection: Any, member: Member, *, after: Writer) -> None:
    """Begin the next term, unless another transaction comes first. The caller reads the outcome."""
    epoch = after.term.epoch + 1
    # An empty table has no row to lock, so only the duplicate key shows that another process was faster.
    statement = _APPOINT if after.term.epoch else _APPOINT_FIRST
    try:
        connection.begin()
        if _query(connection, _LOCK)[0][0] != after.term.epoch:
            connection.rollback()
            return
        _query(connection, statement, {"member": member.uuid, "address": member.address, "epoch": epoch})
        connection.commit()
    except (pymysql.OperationalError, pymysql.IntegrityError) as error:
        if error.args[0] not in {ER.LOCK_DEADLOCK, ER.DUP_ENTRY}:
            raise
        connection.rollback()
    else:
        _log.warning("database.writer_changed", writer=member.address, former=after.address, epoch=epoch)


def commit(pooled: Any) -> None:
    """Commit on a connection of the pool; on Galera with the stamp, in one round trip."""
    if TERM not in pooled.info:
        pooled.commit()
        return
    with pooled.cursor() as cursor:
        cursor.execute(f"{STAMP}; {REQUIRE_STAMP}; COMMIT")
        while cursor.nextset():
            pass


def read(connection: Any) -> Writer:
    ((member, epoch, address, slots, silent_us, stamps),) = _query(connection, _READ)
    if not connection.get_autocommit():
        connection.rollback()  # only the first read of a transaction waits for the cluster
    if slots < SLOTS:
        return Writer(Term(None, epoch), address=None, is_silent=True)
    return Writer(Term(member, epoch), address, is_silent=silent_us > SILENT_SECONDS * 1_000_000, stamps=int(stamps))


def member_of(connection: Any) -> Member:
    status = dict(_query(connection, _STATUS))
    addresses = status.get("wsrep_incoming_addresses", "").split(",")
    if status.get("wsrep_cluster_status") != "Primary" or int(status["wsrep_local_index"]) not in range(len(addresses)):
        raise pymysql.OperationalError(OUTSIDE_CLUSTER, "the server is outside its Galera cluster")
    address = addresses.pop(int(status["wsrep_local_index"]))
    return Member(
        uuid=status["wsrep_gcomm_uuid"],
        address=address,
        other_addresses=addresses,
        is_synced=status["wsrep_local_state_comment"] == "Synced",
    )


def _read_or_create(connection: Any) -> Writer:
    """The first migration needs a writer too, since its lock holds on one member only."""
    try:
        return read(connection)
    except pymysql.ProgrammingError as error:
        if error.args[0] != ER.NO_SUCH_TABLE:
            raise
    # Only a new ledger gets here, and daemons start sooner without these.
    from sqlalchemy.dialects import mysql  # noqa: PLC0415

    from fleet.ledger.db.schema import metadata  # noqa: PLC0415

    definition = CreateTable(metadata.tables["writer_slots"], if_not_exists=True)
    _query(connection, str(definition.compile(dialect=mysql.dialect())))
    return read(connection)


def _query(connection: Any, statement: str, values: dict[str, Any] | None = None) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall()
