"""Registering, storing and serving images."""
