"""Tests a GPU with a sold fine-tuning, and writes an archive that another machine can judge (docs/gpu-test.md)."""
