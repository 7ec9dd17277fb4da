"""Storing, finding and deleting disk snapshots. The operations that take and restore them are in `operations`."""
