"""What all services use: their dependencies, caches, node calls and the life cycle of a daemon."""
