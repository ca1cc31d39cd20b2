"""Captures a user's PyTorch module as a graph. Runs only at the buyer; the only code that traces PyTorch."""
