"""`fleet node check`."""
