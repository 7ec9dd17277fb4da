"""Comparing the nodes' domains with the ledger, and repairing differences."""
