"""The formats of disk images and kernels. This is no kind of pool."""
