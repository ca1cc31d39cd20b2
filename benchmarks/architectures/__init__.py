"""Tiny models and losses with random weights, written as users write them, for `coverage.py` and the GPU tests."""
