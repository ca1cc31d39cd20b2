"""Capability records for tests of what a buyer concludes from them."""

from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.messages.presence import Capability


def gpu_offer(**changes) -> Capability:
    """Return the record of a node with a 24 GB GPU that supports bf16."""
    fields = {
        "sequence": 0, "sent_at_ms": 0, "execution_class": FLOAT32, "device": "cuda", "memory_mb": 22_000,
        "sandbox": "", "rate_micro_per_s": 1, "mflop_per_s": 500_000, "bf16_mflop_per_s": 2_000_000, "region": "",
        "version": "", "addresses": (), "disk_mb": 500_000, "uplink_kb_per_s": 12_500,
    }  # fmt: skip
    return Capability(**fields | changes)
