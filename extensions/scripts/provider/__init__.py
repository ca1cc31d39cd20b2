"""The owner's side of script jobs: whose scripts a node runs, and within which limits."""
