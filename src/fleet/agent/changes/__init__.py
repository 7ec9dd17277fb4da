"""Changing a guest's size, CD-ROMs or settings."""
