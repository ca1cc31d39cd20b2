"""Peer discovery: the DHT and mDNS, with shared rate limits."""

from __future__ import annotations

from ..patches import quiet  # noqa: F401 -- before anything of libp2p
