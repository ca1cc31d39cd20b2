"""Release 0.1.0's flags of these commands."""
