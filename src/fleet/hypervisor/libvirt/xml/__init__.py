"""Writing and reading libvirt's domain XML."""
