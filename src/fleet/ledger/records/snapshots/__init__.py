"""Disk snapshots, their schedules, and the history of an instance's disk."""
