"""What a guest needs to boot: its first disks, its firmware and its cloud-init seed."""
