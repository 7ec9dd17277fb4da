"""The selected node, and nodes as text."""
