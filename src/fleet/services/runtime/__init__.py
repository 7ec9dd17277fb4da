"""Daemon life cycle, leadership, configuration and the reconciler loop."""
