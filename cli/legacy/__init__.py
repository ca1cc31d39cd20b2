"""Shows the stored jobs and receipts of release 0.1.0."""
