"""The ledger: the record of capacity and of all stored objects. No other package contains SQL."""
