"""Changing an instance's size, hardware, CD-ROMs or settings."""
