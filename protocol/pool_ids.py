"""Derives the ids of pools, which offers and contracts both refer to."""

from __future__ import annotations

from hashlib import sha256

from msgspec import UnsetType

REPLAY_ENGINE_PREFIX = "llama.cpp/"  # the engines whose jurors decode a response again, instead of prefilling it
_REPLAY_POOL_SUFFIX = b"cyx/replay"  # marks their pools, because a fee must follow from a contract's terms alone


def pool_id(name: str) -> bytes:
    """Return the id of a pool such as 'float32'. The nodes of a pool can verify each other's work."""
    return sha256(b"cyx/pool" + name.encode()).digest()


SCRIPT_POOL = pool_id("script")
"""The pool of script jobs, which has no jurors."""


def model_pool(model: bytes) -> bytes:
    """Return the pool of a language model's conversations, given its `model_id` (`protocol/language_model.py`)."""
    return pool_id(model.hex())


def inference_pool(model: bytes, engine: str | UnsetType) -> bytes:
    """Return the pool of a language model's jobs on one engine. No node serves a stored order that names none."""
    engine = engine or ""
    pool = pool_id(f"{model.hex()}/{engine}")
    return pool[: -len(_REPLAY_POOL_SUFFIX)] + _REPLAY_POOL_SUFFIX if engine.startswith(REPLAY_ENGINE_PREFIX) else pool


def is_replayed(pool: bytes) -> bool:
    """Return whether a pool's jurors decode a response token by token, which costs as much as generating it."""
    return pool.endswith(_REPLAY_POOL_SUFFIX)
