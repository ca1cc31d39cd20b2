"""Proves to a node that the buyer may read a gated model. The buyer's token never leaves this machine for a node."""

from __future__ import annotations

from .....protocol.messages.hosting import HubModel, config_proof


def access_proof(model: HubModel, buyer: bytes) -> bytes:
    """Read the model's configuration from the hub, and return the proof. Raises LocalError or TransientError."""
    from .....prepare.jobs.hub_index import read_config  # Only gated models need huggingface_hub.

    return config_proof(read_config(model.repository, model.revision), buyer)
