"""A node's samples, reports and answers, outside any operation."""
