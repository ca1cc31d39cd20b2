"""The file names of a sharded GGUF model. llama.cpp finds the other shards by the name of the first."""

from __future__ import annotations

import re

_SHARD_NAME = re.compile(r"(.*)-(\d{5})-of-(\d{5})\.gguf", re.ASCII | re.DOTALL)


def shard_names(name: str) -> tuple[str, ...]:
    """Return the names of all shards in order, given the name or path of any of them. Any other name stands alone."""
    match = _SHARD_NAME.fullmatch(name)
    if match is None or not 1 <= int(match[2]) <= int(match[3]):
        return (name,)
    return tuple(f"{match[1]}-{number:05}-of-{match[3]}.gguf" for number in range(1, int(match[3]) + 1))
