"""A simulated node resumes its contracts in the order of this list, so LiteSVM's random order must not show."""

from random import Random

from solders.pubkey import Pubkey

from cyxnode.ledger.local.chain import LocalChain


def test_the_accounts_of_a_program_are_listed_by_address() -> None:
    rng = Random(0)
    chain = LocalChain(rng.randbytes, now_unix_s=1_800_000_000)
    program = rng.randbytes(32)
    addresses = [rng.randbytes(32) for _ in range(12)]
    for address in addresses:
        chain.preset_account(Pubkey.from_bytes(address), b"data", Pubkey.from_bytes(program))
    assert [bytes(address) for address, _ in chain.program_accounts(program)] == sorted(addresses)
