"""Value types and formulas. This package imports no other part of fleet, does no I/O and reads no clock."""
