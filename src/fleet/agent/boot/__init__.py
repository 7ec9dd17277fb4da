"""What any operation must fetch or renew before it boots a guest."""
