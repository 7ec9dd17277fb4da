"""Stored objects that hold no capacity."""
