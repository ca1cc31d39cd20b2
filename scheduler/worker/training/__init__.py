"""Computes a contract's instalments on its slots."""
