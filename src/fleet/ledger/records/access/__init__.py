"""Namespaces, their keys and ceilings, and what expires."""
