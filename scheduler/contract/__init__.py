"""Code shared by buyer, worker and juror: chain access, stored contracts, state transfer, topics and events."""
