"""Backs up and restores a simulated chain."""

from solders.account import Account
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.runtime.addresses import SYSTEM_PROGRAM, TOKEN_PROGRAM
from cyxnode.protocol.contract.restores import RESTORES_ADDRESS, Restore, encode_restores


def back_up(chain):
    """Return a function that restores the accounts of the program and of CYX to their present state."""

    def accounts():
        return dict(chain.program_accounts(LOCAL_PROGRAM_ID) + chain.program_accounts(bytes(TOKEN_PROGRAM)))

    def restore():
        record = encode_restores([Restore(first_lost_slot, chain.slot, 0)])
        backup[Pubkey(RESTORES_ADDRESS)] = Account(10**7, record, SYSTEM_PROGRAM)
        for address in accounts() | backup:
            chain._svm.set_account(address, backup.get(address, Account(0, b"", SYSTEM_PROGRAM)))

    backup = accounts()
    first_lost_slot = chain.slot
    return restore
