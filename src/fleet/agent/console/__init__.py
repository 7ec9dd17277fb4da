"""The node's side of a guest's serial console, screen and keyboard."""
