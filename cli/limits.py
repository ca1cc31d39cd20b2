"""Limits of the command line."""

HISTORY_PAGE_MAX = 100  # transactions that `wallet history` fetches, one request each
GOSSIP_QUEUE_MAX = 1024
