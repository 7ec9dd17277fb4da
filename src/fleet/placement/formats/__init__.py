"""Formats of stored cluster views and decisions."""
