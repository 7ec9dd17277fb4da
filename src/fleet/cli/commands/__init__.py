"""The commands. Import heavy libraries inside the functions, to keep help and completion fast."""
