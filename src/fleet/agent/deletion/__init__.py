"""Deleting a guest, and removing what a move has left."""
