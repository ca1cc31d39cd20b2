"""Limits of the command line."""

HISTORY_PAGE_MAX = 100  # transactions that `wallet history` fetches, one request each
HISTORY_SEARCH_S = 20.0  # how long it searches for transactions that moved money
WALLETS_MAX = 64  # identities that `wallet balance` lists
GOSSIP_QUEUE_MAX = 1024
