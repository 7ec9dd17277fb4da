"""Nodes, and what they report about themselves."""
