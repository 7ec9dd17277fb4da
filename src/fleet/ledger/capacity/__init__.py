"""Charges and the counters they change. `admission` holds the capacity guard."""
