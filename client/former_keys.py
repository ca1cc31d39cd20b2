"""The keys that earlier releases wrote into settings files or read from them, and what has become of each."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_NODE = {"judges_least": "min_jurors", "verify_only": "judge_only", "simulated_runner": None}
_NETWORK = {"faucet_per_address": "faucet_per_home", "jurors_per_address": "jurors_per_home"}
_PRICES = {"generated_price": "price", "prompt_price": None}
_SIMULATION = {"requesters": "buyers", "haste": "fault_rate", "prompts": "prompt_jobs", "classes": None, "k": None}
FORMER_KEYS: Mapping[str, Mapping[str, str | None]] = {
    "run": _NODE,
    "up": _NODE,
    "dashboard": {"no_open": "browser"},
    "submit.train": {"picture": "diagram", "allow_unsandboxed": None},
    "submit.infer": dict.fromkeys(("allow_unsandboxed", "k", "work_seconds", "wait_seconds")),
    "job": {"reclaim": None},
    "models.add": _PRICES | {"at_once": "max_concurrency", "no_try": "skip_test", "gguf": "from"},
    "models.price": dict.fromkeys(_PRICES),
    "wallet": {"unstake": None},
    "wallet.stake": {"out": "unstake", "payout": None, "reactivate": None},
    "network.create": _NETWORK,
    "network.run": _NETWORK,
    "chain.run": {"unbonding": None},
    "chain.deploy": dict.fromkeys(("place_stake", "minimum_stake"), "registration_stake")
    | dict.fromkeys(("fee_bps", "verifier_share_bps", "unbonding_days")),
    "sim": {"compare": None},
    "sim.run": _SIMULATION | dict.fromkeys(("real", "torch", "keep")),
    "sim.sweep": _SIMULATION | {"at_once": "max_concurrency"},
}
"""For each table of `config.toml`, a former key's current name, or None if the key is dropped."""


def current_entry(table: tuple[str, ...], key: str, value: Any) -> tuple[str | None, Any]:
    """Return today's key and value for an entry of a table. The key is None if the entry no longer applies."""
    if key == "wait" and isinstance(value, bool) and table[:1] in (("submit",), ("finetune",), ("job",)):
        return None, value  # It was a flag without effect, and is a duration now.
    if key == "no_open" and isinstance(value, bool):
        value = not value
    return FORMER_KEYS.get(".".join(table), {}).get(key, key), value
