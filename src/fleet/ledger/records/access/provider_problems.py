"""What last went wrong with the identity provider. The reconciler may not read the provider's own row."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.access.providers import StoredProvider
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject

# Apart, because a provider that answers may still refuse fleet's client secret.
_SUBJECTS: Final = (Subject.PROVIDER_DISCOVERY, Subject.PROVIDER_TOKENS)


def first(db: Database) -> str | None:
    stored = (summaries.get(db, subject) for subject in _SUBJECTS)
    return next((summary.body["problem"] for summary in stored if summary and summary.body["problem"]), None)


def discovery_age_seconds(db: Database, provider: StoredProvider) -> float | None:
    """None: fleet has not tried these settings."""
    summary = summaries.get(db, Subject.PROVIDER_DISCOVERY)
    return summary.age_seconds if summary and summary.body["settings_at_us"] == provider.updated_at_us else None


def store_discovery(db: Database, provider: StoredProvider, problem: str | None) -> None:
    _store(db, Subject.PROVIDER_DISCOVERY, provider.updated_at_us, problem)


def store_exchange(db: Database, provider: StoredProvider, problem: str | None) -> None:
    _store(db, Subject.PROVIDER_TOKENS, provider.updated_at_us, problem)


def forget_those_of_earlier_settings(db: Database, provider: StoredProvider | None) -> None:
    settings_at_us = None if provider is None else provider.updated_at_us
    for subject in _SUBJECTS:
        summary = summaries.get(db, subject)
        if summary and summary.body["problem"] and summary.body["settings_at_us"] != settings_at_us:
            _store(db, subject, None, None)


def _store(db: Database, subject: Subject, settings_at_us: int | None, problem: str | None) -> None:
    db.unit(lambda conn: summaries.store(conn, subject, {"settings_at_us": settings_at_us, "problem": problem}))
