"""The inference back ends: one module for each kind of model, and `table.py`, which lists them."""
