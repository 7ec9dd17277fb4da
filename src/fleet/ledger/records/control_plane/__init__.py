"""What the processes of the control plane share: settings, leadership and stored sums."""
