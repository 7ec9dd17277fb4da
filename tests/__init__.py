"""Tests, one folder per layer (see CONTRIBUTING.md)."""
