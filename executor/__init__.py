"""Runs training, prediction and inference jobs, and verifies other nodes' results.

This package implements the `Compute` and `Models` ports. Start at `compute.py`, which routes each order to a device
slot or to a served language model.
"""
