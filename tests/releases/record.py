"""Records the installed code as a release: `PYTHONPATH=tests python tests/releases/record.py tests/releases/NAME`."""

import json
import sys
from hashlib import sha256
from pathlib import Path

from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.local.store import CHAIN_FORMAT
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION
from releases import open_contracts, stored_home
from support.network.protocol_vectors import message_types_digest, vectors_path


def record(release):
    if (release / "release.json").exists():
        sys.exit(f"{release} is recorded already")
    stored_home.record(release)
    open_contracts.record(release)
    pinned = {
        "protocol_version": PROTOCOL_VERSION,
        "vectors_sha256": sha256(vectors_path(PROTOCOL_VERSION).read_bytes()).hexdigest(),
        "message_types_sha256": message_types_digest(),
        "program_sha256": sha256(program_elf()).hexdigest(),
        "chain_format": CHAIN_FORMAT.version,
    }
    (release / "release.json").write_text(json.dumps(pinned, indent=2) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]).resolve())
