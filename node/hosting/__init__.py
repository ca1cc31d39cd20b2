"""Serves hub models and buyers' adapters on demand (docs/reference/on-demand.md)."""
