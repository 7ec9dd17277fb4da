"""What the ledger knows about its last upgrade, so that a rollback can undo it."""
