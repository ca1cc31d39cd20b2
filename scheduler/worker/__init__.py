"""The worker: bids, computes and claims instalments, collects approvals, and serves prompts."""
