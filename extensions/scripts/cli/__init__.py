"""The commands for script jobs, and what they add to `job`, `run` and `up`."""
