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
    """Convert all remaining old contracts, one per transaction, and return their number.

    An interrupted run can simply be repeated. Raises RpcRefused if the endpoint does not list accounts.

    The buyer must later release a converted account, but never agreed to that fee. `payer` therefore adds the fee to
    the rent that the buyer gets back.
    """
    version = (1, bytes([LAYOUT_VERSION]))
    accounts = await rpc.get_program_accounts(bytes(program), tag=CONTRACT_TAG, size=CONTRACT_BYTES, holding=version)
    for address, account in accounts:
        fee = TransferParams(from_pubkey=payer.pubkey(), to_pubkey=Pubkey(address), lamports=RELEASE_LAMPORTS)
        try:
            await send_and_confirm(rpc, [convert(program, config, account.data), transfer(fee)], [payer])
        except TransactionFault:  # anybody may have converted it meanwhile
            if (current_account := await rpc.get_account(address)) is not None and is_former(current_account.data):
                raise
    return len(accounts)
