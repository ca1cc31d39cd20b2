"""The worker: bids, computes and claims instalments, and collects approvals."""
