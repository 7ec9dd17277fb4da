"""What all operations share: queueing, leases, waits, cancel, retry and undo."""
