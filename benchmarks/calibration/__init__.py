"""What `benchmarks/precision.py` calibrates the bf16 limits with."""
