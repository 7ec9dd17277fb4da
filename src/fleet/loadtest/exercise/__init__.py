"""`fleet claim exercise`: check the claims API of a running cluster in temporary namespaces."""
