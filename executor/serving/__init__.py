"""Serves language models: their registry, their back ends, and the inference jobs that use them."""
