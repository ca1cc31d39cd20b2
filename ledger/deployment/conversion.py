"""The last step of an upgrade: the contracts of an earlier release's program are settled and converted."""

from __future__ import annotations

from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from ...protocol.contract.accounts import Config
from ...protocol.limits.job import RELEASE_LAMPORTS
from ..client.rpc import Rpc, TransactionFault
from ..client.sender import send_and_confirm
from ..contracts.layout import CONTRACT_BYTES, CONTRACT_TAG, LAYOUT_VERSION
from ..legacy.former import convert, is_former


async def convert_contracts(rpc: Rpc, payer: Keypair, program: Pubkey, config: Config) -> int:
    """Convert all that are left, one transaction each, and return their number. The chain itself records the progress,
    so an interrupted run is simply repeated. Raises RpcRefused if the endpoint does not list accounts.

    A converted account has to be released, which its buyer did not agree to pay for. So `payer` adds that fee to the
    rent that comes back.
    """
    version = (1, bytes([LAYOUT_VERSION]))
    found = await rpc.get_program_accounts(bytes(program), tag=CONTRACT_TAG, size=CONTRACT_BYTES, holding=version)
    for address, account in found:
        fee = TransferParams(from_pubkey=payer.pubkey(), to_pubkey=Pubkey(address), lamports=RELEASE_LAMPORTS)
        try:
            await send_and_confirm(rpc, [convert(program, config, account.data), transfer(fee)], [payer])
        except TransactionFault:  # anybody may have converted it meanwhile
            if (now := await rpc.get_account(address)) is not None and is_former(now.data):
                raise
    return len(found)
