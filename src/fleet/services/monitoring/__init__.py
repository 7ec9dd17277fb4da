"""Metrics, health and capacity views for operators."""
