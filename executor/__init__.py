"""Runs training, prediction and inference jobs, and verifies other nodes' results.

This package implements the `Compute` port. Start at `compute.py`, which routes each order to a device slot, or to the
language models behind the `Models` port.
"""
