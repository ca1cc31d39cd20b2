"""Models and training loops that several benchmarks share."""
