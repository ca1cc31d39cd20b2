"""The owner's rules: when a node may work, how it stops, and the commands `pause` and `resume`."""
