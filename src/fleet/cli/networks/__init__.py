"""The options for networks and subnets."""
