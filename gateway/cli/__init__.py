"""The commands that start the gateway and the studio."""
