"""A node's reports, and the questions to it, outside any operation."""
