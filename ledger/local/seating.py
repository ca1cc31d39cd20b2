"""Selects the jury of every claim on a local or private chain, so that no claim depends on its worker for that."""

from __future__ import annotations

from collections.abc import Sequence

import structlog
from solders.pubkey import Pubkey

from ...protocol.contract.draw import can_seat
from ...protocol.errors import RemoteError
from ...protocol.units import base58
from ..client.sender import sign
from ..client.transaction import TransactionRefused, instruction_error
from ..contracts.errors import ERRORS
from ..contracts.instructions import seat
from ..contracts.layout import decode_contract
from .chain import LocalChain
from .history import TransactionRecord

_log = structlog.get_logger()


def seat_claims(chain: LocalChain, program: Pubkey) -> None:
    """Seat the claims that a restart left waiting, and each later claim at the start of the slot after it.

    The chain's faucet pays for these transactions.
    """
    seater = _Seater(chain, program)
    seater.after_slot()
    chain.observers.append(seater)


class _Seater:
    """A chain observer. It watches accounts, because a call through another program could hide a claim instruction."""

    def __init__(self, chain: LocalChain, program: Pubkey) -> None:
        self._chain = chain
        self._program = program
        self._changed = {bytes(address) for address, _ in chain.program_accounts(bytes(program))}

    def before_transaction(self, writable: Sequence[Pubkey]) -> None:
        self._changed.update(map(bytes, writable))

    def after_transaction(self, record: TransactionRecord) -> None:
        """Do nothing, because a jury needs the hash of the finished slot."""

    def after_slot(self) -> None:
        addresses = sorted(self._changed)
        self._changed.clear()
        for address in addresses:
            self._seat(address)

    def _seat(self, address: bytes) -> None:
        chain = self._chain
        account = chain.account(address)
        if account is None or account.owner != self._program:
            return
        try:
            contract = decode_contract(account.data)
        except RemoteError:  # It is another kind of account, or a contract that awaits conversion.
            return
        if contract.claim is None or not can_seat(contract.claim, chain.slot):
            return
        try:
            chain.send(sign([seat(self._program, contract)], [chain.faucet], chain.latest_blockhash()[0]))
        except TransactionRefused as refusal:
            _, code = instruction_error(refusal.error) or (0, None)
            _log.info("a claim got no jury", job=base58(contract.job), cause=ERRORS.get(code or 0, str(refusal)))
