"""Changing an instance's size, hardware or settings."""
