"""The token instructions keep their bytes, and `spl` is not loaded before one of them is needed."""

import subprocess
import sys
from hashlib import sha256

from solders.pubkey import Pubkey

from cyxnode.ledger.runtime import token


def test_instructions_have_the_bytes_of_earlier_releases():
    keys = [Pubkey(bytes([number]) * 32) for number in range(1, 5)]
    instructions = [
        token.create_mint(*keys[:3], 7)[1],
        token.mint_to(*keys[:3], 2**64 - 1),
        token.transfer_tokens(*keys, 5),
        token.create_associated(*keys[:3]),
    ]
    digests = [sha256(bytes(instruction)).hexdigest()[:16] for instruction in instructions]
    assert digests == ["157907965ca2f4dc", "5b5475cc1d4f7163", "99048eb7f53a6c03", "281b547105cd1287"]


def test_importing_the_ledger_does_not_load_spl():
    modules = "cyxnode.ledger.local_chain, cyxnode.ledger.client.ledger, cyxnode.ledger.wallet.wallet"
    subprocess.run([sys.executable, "-c", f"import sys, {modules}; assert 'spl' not in sys.modules"], check=True)
