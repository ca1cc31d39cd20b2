"""The real program in LiteSVM with a treasury, a buyer, a worker and jurors, and helpers for the steps of a job.

Every step goes through `InstructionEncoder` of `ledger/contracts/instructions.py`, as in production.
"""

from __future__ import annotations

import lzma
import struct
from collections.abc import Sequence
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from solders.account import Account
from solders.instruction import Instruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.transaction_metadata import TransactionMetadata

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.contracts.instructions import InstructionEncoder, choose_place, deposit, initialise
from cyxnode.ledger.runtime.addresses import LOADER_PROGRAM, program_data_address
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Config, Contract, JurorRegistry, Purse, Terms, Waits
from cyxnode.protocol.contract.draw import majority
from cyxnode.protocol.contract.statements import acceptance_message, approval_message, award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import JobId, Lamports, MicroCyx, NodeId
from support.chain.svm_world import Cluster, Rejected, refused

__all__ = ["CYX", "HOUR", "POOL", "PROGRAM", "SOL", "Rejected", "World", "keys", "refused", "signs"]

CYX = 10**6
SOL = 10**9
HOUR = 9_000
PROGRAM = Pubkey.from_string("CyxContracts1111111111111111111111111111111")
PROGRAM_0_4_0 = lzma.decompress((Path(__file__).parents[2] / "chain" / "program-0.4.0.so.xz").read_bytes())
POOL = pool_id("float32")
MEMORY_MB = 8_000
CLAIM_DEPOSIT = 6_866_666  # of an instalment under `World.terms`: four fees and a third of 20 CYX


def keys(name: str) -> KeyPair:
    """Derive a key pair from a name, deterministically."""
    return KeyPair(sha256(name.encode()).digest())


def signs(key: KeyPair) -> Keypair:
    """Convert a key pair to a transaction signer."""
    return Keypair.from_seed(key.seed)


class World(Cluster):
    """The initialised program. `buyer` and `worker` have funds in escrow, and `jurors` are registered in POOL."""

    def __init__(self, jurors: int = 0, *, founded: bool = True, program: bytes | None = None) -> None:
        super().__init__()
        self.program = PROGRAM
        self.svm.add_program(PROGRAM, program or layout.PROGRAM_PATH.read_bytes())
        self.set_authority(self.admin.pubkey())
        self.treasury = keys("treasury")
        self.by_id = dict[NodeId, KeyPair]()
        self.config = Config(
            mint=bytes(self.mint), treasury=self.treasury.node_id, genesis=sha256(b"genesis").digest(),
            place_stake=MicroCyx(100 * CYX), waits=Waits(),
        )  # fmt: skip
        if not founded:
            return
        self.send([self.initialisation()], [self.admin])
        self.pay(self.admin.pubkey(), 10**9 * CYX)
        self.svm.airdrop(signs(self.treasury).pubkey(), SOL)
        self.buyer = self.add("buyer")
        self.worker = self.add("worker", stake=2_000 * CYX)
        self.jurors = [self.add(f"juror {at}", stake=300 * CYX, pools=(POOL,)) for at in range(jurors)]
        self.advance()

    def upgrade(self) -> None:
        """Replace an earlier release's program with the current one."""
        self.svm.add_program(PROGRAM, layout.PROGRAM_PATH.read_bytes())
        self.advance()

    def initialisation(self) -> Instruction:
        return initialise(PROGRAM, self.admin.pubkey(), self.config)

    def set_authority(self, authority: Pubkey | None) -> None:
        """Set the program's upgrade authority, as the loader does on deployment."""
        data = struct.pack("<IQB", 3, 0, authority is not None) + (bytes(authority) if authority else bytes(32))
        lamports = self.svm.minimum_balance_for_rent_exemption(len(data))
        self.svm.set_account(program_data_address(self.program), Account(lamports, data, LOADER_PROGRAM))

    def add(self, name: str, *, balance: int = 1_000 * CYX, stake: int = 0, pools: tuple[bytes, ...] = ()) -> KeyPair:
        """Create a funded key. With a stake, it also registers as a juror in `pools`."""
        key = keys(name)
        self.fund(key, balance + stake)
        if stake:
            self.submit(key, ix.Stake(stake), *(ix.CheckIn(pool, MEMORY_MB) for pool in pools))
        return key

    def fund(self, key: KeyPair, micro_cyx: int) -> None:
        """Give the key SOL in its wallet, and SOL and CYX in its escrow account."""
        self.by_id[key.node_id] = key
        self.svm.airdrop(Pubkey(key.node_id), SOL)
        gift = ix.Deposit(MicroCyx(micro_cyx), Lamports(SOL // 10))
        admin = NodeId(bytes(self.admin.pubkey()))
        self.send([deposit(PROGRAM, admin, key.node_id, bytes(self.mint), gift)], [self.admin])

    # reading

    def vault(self) -> int:
        return self.tokens_at(layout.vault_address(PROGRAM))

    def purse(self, key: KeyPair) -> Purse:
        account = self.svm.get_account(layout.purse_address(PROGRAM, key.node_id))
        assert account is not None
        spare_lamports = account.lamports - self.svm.minimum_balance_for_rent_exemption(layout.PURSE_BYTES)
        return layout.decode_purse(bytes(account.data), self.config, slot=self.slot, lamports=spare_lamports)

    def roll(self, pool: bytes = POOL) -> JurorRegistry:
        data = self.data(layout.registry_address(PROGRAM, pool))
        return layout.decode_registry(data) if data else JurorRegistry(pool, ())

    def find(self, job: JobId) -> Contract | None:
        data = self.data(layout.contract_address(PROGRAM, job))
        return layout.decode_contract(data) if data else None

    def contract(self, number: int = 1) -> Contract:
        found = self.find(job_id(self.buyer.node_id, number))
        assert found is not None
        return found

    def again(self, contract: Contract) -> Contract:
        """Read the contract's current state."""
        found = self.find(contract.job)
        assert found is not None
        return found

    # sending

    def encode(self, signer: KeyPair, *instructions: ix.Instruction) -> list[Instruction]:
        """Encode one transaction of `signer`, as the client would."""
        found = (self.find(instruction.job) for instruction in instructions if hasattr(instruction, "job"))
        pools = {instruction.pool for instruction in instructions if isinstance(instruction, ix.CheckIn)}
        return InstructionEncoder(
            PROGRAM, signer.node_id, self.config, {one.job: one for one in found if one is not None},
            {pool: choose_place(self.roll(pool), signer.node_id, self.config, self.slot) for pool in pools},
        ).encode(instructions)  # fmt: skip

    def submit(self, signer: KeyPair, *instructions: ix.Instruction) -> TransactionMetadata:
        return self.send(self.encode(signer, *instructions), [signs(signer)])

    # the steps of a job's life

    def terms(self, **changes: object) -> Terms:
        defaults = Terms(
            number=1, pool=POOL, spec_hash=sha256(b"spec").digest(), price=MicroCyx(50 * CYX), fee=MicroCyx(50_000),
            units=10, instalment=4, memory_mb=MEMORY_MB, min_jury=3, judging_slots=HOUR // 2, last_slot=self.slot + 150,
            work_price=MicroCyx(49 * CYX), work_slots=HOUR, judged_mflop=2**40 + 1, fetch_mb=7,
        )  # fmt: skip
        return replace(defaults, **changes)  # type: ignore[arg-type]

    def award(self, terms: Terms, worker: KeyPair | None = None, buyer: KeyPair | None = None) -> ix.Start:
        """Return a Start instruction with the buyer's signed award."""
        buyer = buyer or self.buyer
        worker = worker or self.worker
        message = award_message(self.config.genesis, bytes(PROGRAM), buyer.node_id, worker.node_id, terms)
        return ix.Start(buyer.node_id, terms, buyer.sign(message))

    def started(self, **changes: object) -> Contract:
        terms = self.terms(**changes)
        self.submit(self.worker, self.award(terms))
        return self.contract(terms.number)

    def claim(self, contract: Contract, units: int = 4) -> ix.Claim:
        """The next claim of a contract as it stands now, with the digest of any open claim."""
        contract = self.again(contract)
        number = contract.claims + 1
        digest = contract.claim.digest if contract.claim else sha256(f"claim {number}".encode()).digest()
        return ix.Claim(contract.job, number, units, digest)

    def claimed(self, contract: Contract | None = None, units: int = 4) -> Contract:
        contract = contract or self.started()
        self.submit(self.worker, self.claim(contract, units))
        return self.again(contract)

    def seated(self, contract: Contract | None = None, units: int = 4) -> Contract:
        """Submit a claim, select its jury and return the contract."""
        contract = self.claimed(contract, units)
        self.advance()
        self.submit(self.buyer, ix.Seat(contract.job))
        return self.again(contract)

    def paid(self, contract: Contract | None = None, units: int = 4) -> Contract:
        """Submit a claim, have it approved and return the contract."""
        contract = self.seated(contract, units)
        self.submit(self.worker, self.approval(contract))
        return self.again(contract)

    def closed(self, contract: Contract | None = None) -> Contract:
        contract = contract or self.started()
        self.submit(self.worker, ix.Close(contract.job))
        return self.again(contract)

    def message(self, contract: Contract) -> bytes:
        """Return the message that jurors sign to approve the open claim."""
        claim = contract.claim
        assert claim is not None
        return approval_message(self.config.genesis, bytes(PROGRAM), contract, claim.number, claim.units, claim.digest)

    def jury(self, contract: Contract) -> list[KeyPair]:
        assert contract.claim is not None
        return [self.by_id[juror] for juror in contract.claim.jury]

    def approval(self, contract: Contract, signers: Sequence[KeyPair] | None = None) -> ix.Judge:
        """Return a Judge instruction signed by `signers`, or by default by the smallest majority of the jury."""
        jury = self.jury(contract)
        message = self.message(contract)
        signers = jury[: majority(len(jury))] if signers is None else signers
        return ix.Judge(contract.job, tuple((signer.node_id, signer.sign(message)) for signer in signers))

    def acceptance(self, contract: Contract, units: int = 10, buyer: KeyPair | None = None) -> ix.Accept:
        message = acceptance_message(self.config.genesis, bytes(PROGRAM), contract, units)
        return ix.Accept(contract.job, units, (buyer or self.buyer).sign(message))
