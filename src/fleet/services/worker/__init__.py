"""Running operations on a node."""
