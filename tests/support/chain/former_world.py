"""A world in which the real program of release 0.3.0 runs until it is upgraded, and that program's instructions."""

from __future__ import annotations

import lzma
import struct
from collections.abc import Sequence
from hashlib import sha256
from pathlib import Path

from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import SEAT, initialise
from cyxnode.ledger.legacy.former import FORMER_TERMS
from cyxnode.ledger.legacy.former import FormerInstruction as Old
from cyxnode.ledger.runtime.addresses import INSTRUCTIONS_SYSVAR, SLOT_HASHES_SYSVAR, SYSTEM_PROGRAM
from cyxnode.ledger.runtime.parts import meta
from cyxnode.ledger.runtime.precompile import SignedMessage, ed25519
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.identity import KeyPair
from support.chain.contract_world import CYX, HOUR, MEMORY_MB, POOL, PROGRAM, World, signs

FORMER_PROGRAM = lzma.decompress((Path(__file__).parents[2] / "chain" / "program-0.3.0.so.xz").read_bytes())
assert sha256(FORMER_PROGRAM).hexdigest() == "a7e121e38c7b2ecdde1ac8fb4f21e898eb81f031ca9fe53ee795221e9fe19c8f"
WAITS = (1_500, 108_000, 216_000, 4_500, 216_000, 648_000)
AWARD, RIGHT, FALSE, OVERLOOKED, INCONCLUSIVE = range(1, 6)
DIGEST = b"d" * 32
CONFIG = meta(layout.config_address(PROGRAM))
ROLL = meta(layout.registry_address(PROGRAM, POOL))
SYSVAR = meta(INSTRUCTIONS_SYSVAR)


def _purse(owner: bytes) -> AccountMeta:
    return meta(layout.purse_address(PROGRAM, owner), writable=True)


class FormerWorld(World):
    """One contract of ten units has started. Each method sends an instruction of the former program."""

    def __init__(self, price: int = 50 * CYX, fee: int = 50_000) -> None:
        super().__init__(12, program=FORMER_PROGRAM)
        self.job = job_id(self.buyer.node_id, 1)
        self.address = layout.contract_address(PROGRAM, self.job)
        self.account = meta(self.address, writable=True)
        terms = FORMER_TERMS.pack(1, POOL, b"s" * 32, price, fee, 10, MEMORY_MB, HOUR, self.slot + 150)
        purses = _purse(self.buyer.node_id), _purse(self.worker.node_id)
        award = self._signed([self.buyer], AWARD, terms)
        self._send(self.worker, bytes([Old.START, 0, 0, 0]) + terms, *purses, CONFIG, SYSVAR, meta(SYSTEM_PROGRAM),
                   before=award)  # fmt: skip

    def initialisation(self) -> Instruction:
        config = self.config
        data = struct.pack("<8x32s32sQ6I", config.genesis, config.treasury, config.place_stake, *WAITS)
        return Instruction(PROGRAM, data, initialise(PROGRAM, self.admin.pubkey(), config).accounts)

    @property
    def raw(self) -> bytes:
        """The contract's account."""
        return self.data(self.address) or b""

    def drawn(self, count: int) -> list[KeyPair]:
        return [self.by_id[key] for key in layout.first_keys(self.raw[312:], count)]

    def _send(
        self, signer: KeyPair | None, data: bytes, *accounts: AccountMeta, before: Sequence[Instruction] = ()
    ) -> None:
        first = [meta(Pubkey(signer.node_id), writable=True, signer=True)] if signer else []
        self.send(
            [*before, Instruction(PROGRAM, data, [*first, self.account, *accounts])], [signs(signer or self.buyer)]
        )

    def _signed(self, signers: Sequence[KeyPair], kind: int, payload: bytes | None = None) -> list[Instruction]:
        raw = self.raw or bytes(layout.CONTRACT_BYTES)
        payload = payload or raw[212:216] + b"\0" + raw[248:280]
        covered = self.config.genesis + bytes(PROGRAM) + self.job + self.worker.node_id + payload
        message = b"CYX2" + bytes([kind, raw[4], 0, 0]) + sha256(covered).digest()
        return [ed25519([SignedMessage(key.node_id, key.sign(message), message) for key in signers])]

    def old_claim(self, units: int = 7) -> None:
        self._send(self.worker, struct.pack("<B3xI", Old.CLAIM, units) + DIGEST, ROLL)

    def old_seat(self) -> None:
        self.advance()
        self._send(None, bytes([SEAT]), ROLL, meta(SLOT_HASHES_SYSVAR))

    def old_redraw(self) -> None:
        self.advance(slots=4_500)
        self._send(self.worker, bytes([Old.REDRAW]), ROLL, CONFIG)

    def old_judge(self, kind: int = RIGHT, count: int = 3) -> None:
        self._send(None, bytes([Old.JUDGE, kind]), CONFIG, SYSVAR, before=self._signed(self.drawn(count), kind))

    def old_doubt(self, count: int) -> None:
        signed = self._signed(self.drawn(count), INCONCLUSIVE)
        self._send(self.worker, bytes([Old.JUDGE_INCONCLUSIVE]), CONFIG, SYSVAR, before=signed)

    def old_accept(self, units: int = 7) -> None:
        signed = self._signed([self.buyer], RIGHT, struct.pack("<Ix", units) + self.raw[248:280])
        self._send(self.worker, struct.pack("<B3xI", Old.ACCEPT, units), CONFIG, SYSVAR, before=signed)

    def old_object(self, early: int = 0) -> None:
        """Send an objection. With `early`, object to that many approvals before there is a verdict."""
        accounts, signed = ((CONFIG, SYSVAR), self._signed(self.drawn(early), RIGHT)) if early else ((), ())
        data = struct.pack("<B3xI", Old.OBJECT, 1)
        self._send(self.buyer, data, _purse(self.buyer.node_id), ROLL, *accounts, before=signed)

    def old_withdraw(self) -> None:
        self._send(self.worker, bytes([Old.WITHDRAW_CLAIM]), _purse(self.worker.node_id))

    def old_withhold(self) -> None:
        self.advance(slots=108_000)
        for juror in self.drawn(5):
            self._send(juror, bytes([Old.VOTE, 5]), CONFIG)

    def old_finish(self) -> None:
        """Finish a contract that no second jury has decided."""
        self.advance(slots=216_000)
        parties = self.buyer.node_id, self.worker.node_id, self.config.treasury
        owners = (*parties, *layout.first_keys(self.raw[536:], self.raw[6]))
        self._send(None, bytes([Old.FINISH]), CONFIG, *map(_purse, owners))
