"""The one way to ask a model: it buys contracts, reuses them, and replaces workers that fail."""
