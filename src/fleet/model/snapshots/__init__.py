"""Disk snapshots: their chains, policies and lineage."""
