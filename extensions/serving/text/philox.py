"""Single words of a Philox4x64-10 stream, equal to those of `numpy.random.Philox(key=key).random_raw()`.

Sampling needs a few dozen words that lie far apart, while the model waits. NumPy takes a call to jump to each. Here all
their blocks go through the ten rounds together: each of a block's four words is a 128-bit lane of one long integer,
which leaves room for its product with a 64-bit constant.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

_ROUNDS = 10
_MULTIPLIERS = 0xD2E7470EE14C6C93, 0xCA5A826395121157
_KEY_INCREMENTS = 0x9E3779B97F4A7C15, 0xBB67AE8584CAA73B
_WORD_MASK = 2**64 - 1
_LANE_BYTES = 16


def philox_words(key: bytes, indices: Sequence[int]) -> list[int]:
    """Return the words at `indices` of the stream with this little-endian key of 16 bytes."""
    count = len(indices)
    ones = int.from_bytes((1).to_bytes(_LANE_BYTES, "little") * count, "little")
    mask = ones * _WORD_MASK
    key0, key1 = struct.unpack("<2Q", key)
    counters = b"".join([(index // 4 + 1).to_bytes(_LANE_BYTES, "little") for index in indices])
    word0 = int.from_bytes(counters, "little")
    word1 = word2 = word3 = 0
    for _ in range(_ROUNDS):
        product0 = word0 * _MULTIPLIERS[0]
        product2 = word2 * _MULTIPLIERS[1]
        word0 = ((product2 >> 64) ^ word1 ^ (ones * key0)) & mask
        word2 = ((product0 >> 64) ^ word3 ^ (ones * key1)) & mask
        word1 = product2  # Only the lower half of each lane is ever used.
        word3 = product0
        key0 = (key0 + _KEY_INCREMENTS[0]) & _WORD_MASK
        key1 = (key1 + _KEY_INCREMENTS[1]) & _WORD_MASK
    block = [word.to_bytes(_LANE_BYTES * count, "little") for word in (word0, word1, word2, word3)]
    return [struct.unpack_from("<Q", block[index % 4], _LANE_BYTES * lane)[0] for lane, index in enumerate(indices)]
