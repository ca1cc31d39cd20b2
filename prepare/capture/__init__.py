"""Captures a user's PyTorch module as a graph, on the buyer's machine. No other package traces PyTorch."""
