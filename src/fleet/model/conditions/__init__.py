"""The troubles that need a person, and the messages about them."""
