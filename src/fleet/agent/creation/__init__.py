"""Creating and forking a guest."""
