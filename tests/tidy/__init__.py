"""Tests that enforce the style rules."""
