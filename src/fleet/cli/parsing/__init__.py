"""Reading what the user gives: commands, common options, sizes, durations and text files."""
