"""Use cases: functions over the ledger, the placement core and the queue."""
