"""A cluster's own past requests, placed again on a model of its own nodes."""
