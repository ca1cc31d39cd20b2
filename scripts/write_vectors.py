"""Rewrites the test vectors of the protocol version in development: `python scripts/write_vectors.py`.

A version that a release in tests/releases/ speaks can only gain new kinds of messages (docs/internals/releases.md).
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION
from support.network.protocol_vectors import (
    ADDITIONS_PATH,
    current_vectors,
    recorded_vectors,
    released_vectors,
    vectors_path,
)


def main() -> int:
    path = vectors_path(PROTOCOL_VERSION)
    vectors = current_vectors()
    if PROTOCOL_VERSION in released_vectors():
        released = recorded_vectors(PROTOCOL_VERSION)
        if not released.items() <= vectors.items():
            sys.stderr.write(f"protocol version {PROTOCOL_VERSION} is released: raise PROTOCOL_VERSION first\n")
            return 1
        path = ADDITIONS_PATH
        vectors = {name: value for name, value in vectors.items() if name not in released}
    path.write_text(json.dumps(vectors, indent=2, sort_keys=True) + "\n")
    sys.stdout.write(f"written: {path}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
