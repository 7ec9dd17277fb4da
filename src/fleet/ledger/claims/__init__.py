"""Capacity that is reserved for a namespace."""
