"""Rewrites the test vectors of the protocol version in development: `python scripts/write_vectors.py`.

A version that a release in tests/releases/ speaks never changes (docs/internals/releases.md).
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION
from support.network.protocol_vectors import current_vectors, released_vectors, vectors_path


def main() -> int:
    path = vectors_path(PROTOCOL_VERSION)
    if PROTOCOL_VERSION in released_vectors():
        sys.stderr.write(f"protocol version {PROTOCOL_VERSION} is released: raise PROTOCOL_VERSION first\n")
        return 1
    path.write_text(json.dumps(current_vectors(), indent=2, sort_keys=True) + "\n")
    sys.stdout.write(f"written: {path}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
