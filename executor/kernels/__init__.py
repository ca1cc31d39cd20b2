"""Our own GPU kernels: BLAKE3 and Philox, so that a step never waits for the host, and the dequantization of NF4."""
