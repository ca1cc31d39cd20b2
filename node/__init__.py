"""Assembles a provider from the scheduler, compute slots, models, usage limits and metrics.

The entry point is `provider.open_provider`.
"""
