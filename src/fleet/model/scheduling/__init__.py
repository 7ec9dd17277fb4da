"""The constraints of a placement, and its result."""
