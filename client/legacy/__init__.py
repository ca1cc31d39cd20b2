"""The status words of earlier releases, and the jobs and receipts of release 0.1.0."""
