"""Batch inference jobs: generating completions and verifying them."""
