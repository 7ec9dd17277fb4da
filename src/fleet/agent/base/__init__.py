"""What both daemons of a node need: its drivers, and its way to the API."""
