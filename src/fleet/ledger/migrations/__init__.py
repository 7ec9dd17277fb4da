"""Alembic revisions. They are the only way in which the schema changes."""
