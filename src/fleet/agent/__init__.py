"""The code that runs on a node. It reaches the ledger only through node calls (docs/adr/0020)."""
