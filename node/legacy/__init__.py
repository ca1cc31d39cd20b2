"""Support for the stakes, saved settings and metrics of a node from release 0.1.0."""
