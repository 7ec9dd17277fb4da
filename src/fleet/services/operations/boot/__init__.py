"""What any operation must check or renew before it boots a guest."""
