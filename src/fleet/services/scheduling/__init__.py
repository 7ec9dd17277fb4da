"""Use cases that choose a node and charge it."""
