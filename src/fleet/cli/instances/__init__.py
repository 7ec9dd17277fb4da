"""The options, files and output of the commands for instances."""
