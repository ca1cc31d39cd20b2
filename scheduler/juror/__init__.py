"""The juror: registers in pools, verifies claims when a worker asks, and holds approved results."""
