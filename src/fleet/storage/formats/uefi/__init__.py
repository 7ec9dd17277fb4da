"""What UEFI firmware reads: its variables, and the loaders in a disk's EFI partition. A guest controls all of them."""
