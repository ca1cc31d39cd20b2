"""The `models` and `market` commands."""
