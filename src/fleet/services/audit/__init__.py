"""Comparing the nodes' domains with the ledger, also after it was restored or lost, and repairing differences."""
