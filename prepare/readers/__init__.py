"""Dataset readers, one module per input format; `load.py` detects the format."""
