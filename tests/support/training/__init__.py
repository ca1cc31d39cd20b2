"""Small training orders, and references to compare their results with."""
