"""Backups of the ledger."""
