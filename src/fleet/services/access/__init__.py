"""Namespaces, their claims, keys and tokens."""
