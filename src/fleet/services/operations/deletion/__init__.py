"""Deleting an instance, and removing what it has left on a node."""
