"""Tasks, and what drains, evacuations, rebalances and maintenances read and remember."""
