"""Registering nodes and publishing their samples."""
