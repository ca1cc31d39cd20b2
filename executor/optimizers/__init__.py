"""One module for each optimizer. A new one is also listed in `registry.py`, and named in `protocol/order.py`."""
