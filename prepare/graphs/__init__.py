"""Validates models given as JSON graphs, without importing torch, and builds them as modules."""
