"""Stored decisions, past requests and use. The events themselves are in `records/events.py`."""
