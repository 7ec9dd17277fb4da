"""Explanations of a decision, and remedies for a refusal."""
