"""Taking and restoring snapshots. Their store is `services/disk_snapshots`."""
