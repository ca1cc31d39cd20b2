"""Patches that harden py-libp2p against untrusted peers."""
