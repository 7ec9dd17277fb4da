"""Keeping guests running after a panic, or when a disk fills up."""
