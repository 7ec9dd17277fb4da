"""Output formats, questions, and refusals in the words of the command line."""
