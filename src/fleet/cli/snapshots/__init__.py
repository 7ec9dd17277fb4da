"""The longer work of the commands that verify snapshots and restore guests."""
