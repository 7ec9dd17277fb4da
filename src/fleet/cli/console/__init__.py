"""A guest's serial console and screen on the user's machine."""
