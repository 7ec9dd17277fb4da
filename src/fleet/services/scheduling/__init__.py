"""Choosing a node and reserving its capacity."""
