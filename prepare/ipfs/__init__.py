"""IPFS: verified downloads through the user's own Kubo or gateway, and pinning of results."""
