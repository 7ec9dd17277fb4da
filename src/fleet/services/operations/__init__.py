"""One file for each operation: its request, the reports of its node, and how it is undone."""
