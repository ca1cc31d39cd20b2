"""Serves hub models and buyers' adapters on demand (docs/reference/serving.md)."""
