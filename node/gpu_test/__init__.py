"""Tests a GPU with a sold fine-tuning, and writes an archive that another machine can judge.

See docs/reference/provider.md.
"""
