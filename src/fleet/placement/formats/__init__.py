"""Formats of stored snapshots and decisions."""
