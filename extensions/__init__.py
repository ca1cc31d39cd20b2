"""The optional features. The core imports none of them, and finds them through `common/extensions.py`."""
