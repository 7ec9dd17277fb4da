"""Amounts, limits and supplies, and who pays for them."""
