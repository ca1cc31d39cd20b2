"""What buyer, worker and juror share: the chain watcher, stored contracts, state transfer, market topics, events."""
