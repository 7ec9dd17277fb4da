"""Cluster networks: their records, the interfaces on them, and the addresses that they hand out."""
