"""The trial cluster of `fleet run` and `fleet demo`: a control plane and two real hosts on one machine."""
