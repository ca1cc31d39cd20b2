"""Plugins of pytest, and utilities that any test may use."""
