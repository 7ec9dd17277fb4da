"""Offline comparison of strategies: the production engine on a virtual clock, against a ledger in memory.

The package uses no real clock, randomness or I/O. The same scenario, strategy and seed give the same figures.
"""
