"""Observing a running guest, and holding it still."""
