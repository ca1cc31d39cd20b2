"""Measures a machine with real training steps: its throughput, and whether its GPU and its CPU agree."""
