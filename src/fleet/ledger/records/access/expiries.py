"""When certificates and node tokens expire, in seconds since 1970.

A node reports its own with each sample. The playbooks record what they have issued, because a database host may run
no daemon of fleet. They record the end of the stock, so the reconciler adds the servers that have not switched in time.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Final, NamedTuple

from pydantic import Field
from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.nodes.figures import whole_or_none

SECONDS_MAX: Final = 253_402_300_799  # the last second that a certificate can name
SAMPLED = Sql("""
    SELECT n.name, JSON_ARRAY(JSON_EXTRACT(m.metrics, '$.certificate_expiry'),
        JSON_EXTRACT(m.metrics, '$.token_expiry')) AS expiries
    FROM nodes n JOIN node_metrics m ON m.node_id = n.id WHERE n.state <> 'deleted'
""")
LOCK = Sql("""
    INSERT INTO summaries (name, content, updated_at) VALUES (:name, JSON_OBJECT(), {now})
    {or_update} updated_at = {now}
""")

_Expiry = Annotated[int, Field(ge=0, le=SECONDS_MAX)] | None


@dataclass(frozen=True, slots=True)
class Issued:
    """The first expiry among a host's certificates, and among the authorities that it trusts."""

    certificate: _Expiry
    authority: _Expiry


class Sampled(NamedTuple):
    certificate: int | None
    token: int | None


def sampled(db: Database) -> dict[str, Sampled]:
    return {row["name"]: Sampled(*map(whole_or_none, json.loads(row["expiries"]))) for row in SAMPLED.all(db)}


def issued(db: Database) -> dict[str, Issued]:
    summary = summaries.get(db, Subject.CERTIFICATES)
    return {host: Issued(**dates) for host, dates in summary.body.items()} if summary else {}


def overdue(db: Database) -> dict[str, int]:
    """By the host's name or address in the URLs of the control plane."""
    summary = summaries.get(db, Subject.OVERDUE_CERTIFICATES)
    return dict(summary.body) if summary else {}


def of_hosts(db: Database, by_host: Mapping[str, Issued]) -> dict[str, int | None]:
    """Return when each host will be without a valid certificate."""
    ends = {host: dates.certificate for host, dates in by_host.items()}
    for host, end in overdue(db).items():
        ends[host] = min(end, ends.get(host) or end)
    return ends


def first_authority(by_host: Mapping[str, Issued]) -> int | None:
    return min((dates.authority for dates in by_host.values() if dates.authority is not None), default=None)


def record(db: Database, by_host: Mapping[str, Issued | None]) -> None:
    """Replace the list of hosts. One with None was not asked, and keeps its dates."""

    def work(conn: Connection) -> None:
        LOCK.run(conn, name=str(Subject.CERTIFICATES))
        earlier = summaries.get(conn, Subject.CERTIFICATES)
        assert earlier
        kept = {host: dates for host, dates in earlier.body.items() if host in by_host}
        read = {host: asdict(dates) for host, dates in by_host.items() if dates}
        summaries.store(conn, Subject.CERTIFICATES, kept | read)

    db.unit(work)
