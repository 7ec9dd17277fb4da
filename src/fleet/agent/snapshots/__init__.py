"""Taking and restoring snapshots."""
