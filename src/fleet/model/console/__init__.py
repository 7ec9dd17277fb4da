"""A guest's serial console, screen and keyboard."""
