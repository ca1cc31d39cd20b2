"""Serves hub models and buyers' adapters on demand (docs/on-demand.md)."""
