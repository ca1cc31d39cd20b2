"""The buyer's side of script jobs: what is uploaded, and how the log and the files come back."""
