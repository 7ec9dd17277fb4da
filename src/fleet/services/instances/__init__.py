"""Requests about existing instances, their operations and their images."""
