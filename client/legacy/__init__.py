"""Reports on the jobs and receipts of release 0.1.0, and concludes the jobs that it left unfinished."""
