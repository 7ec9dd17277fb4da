"""The tokens of keys that were signed out. They are rows of `revocations`, so they outlast a restore."""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import NOW, FreshSelect, Source
from fleet.ledger.records.access import revocations
from fleet.ledger.records.access.revocations import Kind, Revocation

KEPT_US: Final = 2 * 3600 * 1_000_000
"""Longer than a token lasts."""
_ALL_EARLIER: Final = "all"

ENDED: Final = FreshSelect(f"""
    SELECT 1 FROM revocations WHERE kind = '{Kind.SIGN_OUT}' AND subject IN (:token_id, '{_ALL_EARLIER}')
        AND (subject = :token_id OR ends_at > :issued_at_us + :kept_us)
""")


def has_ended(source: Source, token_id: str, issued_at_us: int) -> bool:
    return ENDED.first(source, token_id=token_id, issued_at_us=issued_at_us, kept_us=KEPT_US) is not None


def end(conn: Connection, token_id: str) -> None:
    revocations.add(conn, [Revocation(Kind.SIGN_OUT, token_id, NOW.scalar(conn) + KEPT_US)])


def end_all(conn: Connection) -> None:
    """End the tokens that were issued until now."""
    end(conn, _ALL_EARLIER)
