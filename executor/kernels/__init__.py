"""BLAKE3 and Philox on the training device, so that a step never waits for the host."""
