"""Stored events and messages as sentences, for the API, the web console and the command line."""
