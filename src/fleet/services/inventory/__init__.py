"""Registering nodes, their tokens, and storing their samples."""
