"""A simulated implementation of the `Compute` port, which runs in-process and trains no real model."""
