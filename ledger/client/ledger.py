"""Implements the `Ledger` port on any Solana cluster, by decoding accounts and sending confirmed transactions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import structlog
import trio
from solders.instruction import Instruction as SolanaInstruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Config, Contract, JurorRegistry, Payment, Purse, Wallet
from ...protocol.contract.instructions import (
    CancelAwards,
    CheckIn,
    Close,
    Deposit,
    Instruction,
    Release,
    Stake,
    Start,
    Withdraw,
)
from ...protocol.contract.restores import RESTORES_ADDRESS, Restore, decode_restores
from ...protocol.contract.statements import job_id
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainRejected, LocalError, RemoteError, RpcRefused
from ...protocol.limits.deal import SHORT_REGISTRATION_SLOTS
from ...protocol.limits.shared import SLOT_MS_UNMEASURED
from ...protocol.ports.machine import Journal, Randomness
from ...protocol.units import JobId, MicroCyx, NodeId, base58
from ..contracts.errors import CAUSES_AND_FIXES, PLACE_TAKEN
from ..contracts.instructions import InstructionEncoder, choose_place
from ..contracts.layout import (
    CONTRACT_BYTES,
    CONTRACT_TAG,
    PURSE_BYTES,
    REQUESTER_AT,
    WORKER_AT,
    config_address,
    contract_address,
    decode_config,
    decode_contract,
    decode_purse,
    decode_registry,
    purse_address,
    registry_address,
)
from ..legacy import former_history
from ..legacy.former import is_former
from ..limits import (
    BLOCKHASHES_MAX,
    CATCH_UP_TIMEOUT_S,
    CHAIN_RETRY_MAX_S,
    CHECK_IN_ATTEMPTS_MAX,
    HISTORY_BACKOFF_S,
    ROLLBACK_SLOTS,
    RPC_ACCOUNTS_MAX,
    SEND_TIMEOUT_S,
    SIGNATURES_CACHED_MAX,
)
from ..runtime.addresses import (
    ED25519_PRECOMPILE,
    MEMO_PROGRAM,
    SLOT_HASHES_SYSVAR,
    TOKEN_PROGRAM,
    associated_token_address,
)
from ..runtime.sysvars import find_slot_hash
from ..runtime.token import read_token_account
from .chain_memory import ChainMemory
from .compute_budget import LAMPORTS_PER_SIGNATURE
from .contract_calls import ContractCalls
from .finality import wait_until_final
from .past_transaction import read_transaction
from .rpc import AccountData, HistoryRpc, RpcBehind, TransactionFault
from .sender import send_and_confirm
from .transaction import cause_and_fix, instruction_error

log = structlog.get_logger()


class LedgerClient:
    """A client of the escrow program at the address `program`, which signs with `key`.

    The `Ledger` port documents its methods. Equal payments on one blockhash would be a single transaction, so a client
    that shares its key with other processes needs `randomness`, for a memo that tells them apart.
    """

    def __init__(self, rpc: HistoryRpc, key: KeyPair, program: bytes, randomness: Randomness | None = None) -> None:
        self._rpc = rpc
        self._randomness = randomness
        self._keypair = Keypair.from_seed(key.seed)
        self._juror_pools = set[bytes]()  # the pools in which this client has registered
        self.signer = key.node_id  # the public key that signs this client's transactions
        self._program = Pubkey.from_bytes(program)
        self._config: Config | None = None
        self._sent_fees = BoundedDict[str, int](SIGNATURES_CACHED_MAX)
        self._renewal_fees = BoundedDict[str, int](SIGNATURES_CACHED_MAX)
        self.slot_ms = SLOT_MS_UNMEASURED
        self._memory = ChainMemory()
        # Other parties' contracts that were read recently.
        self._foreign_jobs = BoundedDict[JobId, None](RPC_ACCOUNTS_MAX)
        self._listing_refused = False
        self.restores: tuple[Restore, ...] = ()
        self._informed_slot = 0  # Restores up to this slot need no warning.

    @property
    def program(self) -> bytes:
        """Address of the program."""
        return bytes(self._program)

    @property
    def poll_s(self) -> float:
        return self._rpc.poll_s

    async def resume(self, journal: Journal) -> None:
        memory = ChainMemory(journal, (await self.config()).genesis + self.program)
        self._memory = memory
        self._informed_slot = memory.slot or self._rpc.seen_slot
        if 0 < memory.slot < self._rpc.seen_slot:
            await self.genesis()
        slots_behind = memory.slot - self._rpc.seen_slot
        if slots_behind <= 0 or (slots_behind > ROLLBACK_SLOTS and not memory.jobs):
            return
        self._rpc.require_slot(memory.slot)
        log.warning(
            "waiting for the RPC server to reach a slot that was seen before", slot=memory.slot, behind=slots_behind
        )
        with trio.move_on_after(CATCH_UP_TIMEOUT_S):
            while True:
                with suppress(RpcBehind):
                    await self._rpc.slot()
                    return
                await trio.sleep(CHAIN_RETRY_MAX_S)
        await self._rpc.slot()

    async def finalized(self, waiting: Callable[[], None] = lambda: None) -> None:
        await wait_until_final(self._rpc, waiting=waiting)

    async def config(self) -> Config:
        """Return the Config account, which is read once. Raises LocalError if the program is not initialised."""
        if self._config is None:
            account = await self._rpc.get_account(bytes(config_address(self._program)))
            if account is None:
                text = f"no initialised program {base58(self.program)} on this cluster"
                raise LocalError(text, field="program", fix="check the program id and the RPC address")
            config = decode_config(self._program_data(account))
            self.slot_ms = await self._rpc.slot_ms()
            self._config = config
        return self._config

    async def genesis(self) -> bytes:
        """Read the genesis hash from Config without caching. Returns empty bytes if the program is not initialised."""
        account, restores = await self._rpc.get_accounts([bytes(config_address(self._program)), RESTORES_ADDRESS])
        self.restores = () if restores is None else decode_restores(restores.data)
        if self.restores and 0 < self._informed_slot < self.restores[-1].resumed_slot:
            log.warning(f"{self.restores[-1]}: later payments are undone, and later contracts are dropped")
            self._informed_slot = self.restores[-1].resumed_slot
            self._memory.saw_slot(self._rpc.seen_slot)
        return b"" if account is None else decode_config(self._program_data(account)).genesis

    async def unix_ms(self) -> int:
        return 1_000 * (await self._rpc.time()).unix_s

    async def slot(self) -> int:
        self.slot_ms = await self._rpc.slot_ms()
        return await self._rpc.slot()

    async def purse(self, owner: NodeId, *, finalized: bool = False) -> Purse | None:
        config = await self.config()
        address = bytes(purse_address(self._program, owner))
        [account] = await self._read([address], finalized)
        if account is None or account.owner != self.program:  # anybody can send lamports to the address
            return None
        slot = self._rpc.seen_slot
        rent = await self._rpc.rent(PURSE_BYTES)
        return decode_purse(account.data, config, slot=slot, lamports=max(0, account.lamports - rent))

    async def roll(self, pool: bytes) -> JurorRegistry:
        return self._registry_of(pool, await self._rpc.get_account(bytes(registry_address(self._program, pool))))

    def _registry_of(self, pool: bytes, account: AccountData | None) -> JurorRegistry:
        if account is None or account.owner != self.program:
            return JurorRegistry(pool, ())
        return decode_registry(account.data)

    async def contract(self, job: JobId) -> Contract | None:
        return (await self._contracts([job])).get(job)

    async def contracts(self, party: NodeId) -> tuple[Contract, ...]:
        if party == self.signer:
            await self._settle_starts()
        return (*await self._contracts_with_key(REQUESTER_AT, party), *await self._contracts_with_key(WORKER_AT, party))

    async def former_contract(self, job: JobId) -> Contract | None:
        treasury = (await self.config()).treasury
        calls = ContractCalls(self._rpc, self.program, bytes(contract_address(self._program, job)))
        with suppress(RpcRefused):
            if (first := await calls.first()) is None or former_history.started_by(first) is None:
                return None
            for pause_s in (0, *HISTORY_BACKOFF_S):
                await trio.sleep(pause_s)
                former = former_history.replay(await calls.all())
                if former is not None and former.finished_slot is not None:
                    return former.closed(treasury)
        return None

    async def payment(self, contract: Contract) -> Payment | None:
        calls = ContractCalls(self._rpc, self.program, bytes(contract_address(self._program, contract.job)))
        with suppress(RpcRefused):
            for pause_s in (0, *HISTORY_BACKOFF_S):
                await trio.sleep(pause_s)
                if (payment := await calls.last_payment(contract)) is not None:
                    return payment
        return None

    async def fee(self, signature: str) -> int | None:
        """Return a transaction's fee in lamports, or None. This client's recent transactions need no RPC call."""
        if signature in self._sent_fees:
            return self._sent_fees[signature]
        with suppress(RpcRefused):
            transaction = await read_transaction(self._rpc, signature)
            return transaction.fee if transaction is not None else None
        return None

    def renewal_fees(self) -> dict[str, int]:
        return dict(self._renewal_fees)

    async def _contracts_with_key(self, offset: int, key: bytes) -> tuple[Contract, ...]:
        """Return the contracts whose account has `key` at byte `offset`.

        If the endpoint refuses to list accounts, only the contracts that this client knows of are searched.
        """
        try:
            accounts = await self._rpc.get_program_accounts(
                self.program, tag=CONTRACT_TAG, size=CONTRACT_BYTES, holding=(offset, key)
            )
        except RpcRefused as refusal:
            if not self._listing_refused:
                log.warning("contracts cannot be listed: falling back to the journal and peers", cause=str(refusal))
            self._listing_refused = True
            candidates = (
                await self._contracts(await self._known_jobs(key if offset == REQUESTER_AT else None))
            ).values()
            return tuple(
                contract
                for contract in candidates
                if key == (contract.requester if offset == REQUESTER_AT else contract.worker)
            )
        contracts = tuple(_decode(self._program_data(account)) for _, account in accounts)
        for contract in contracts:
            self._remember(contract)
        return contracts

    async def _known_jobs(self, buyer: bytes | None) -> list[JobId]:
        """Return the ids of remembered contracts, and of the most recent jobs of `buyer`.

        A buyer's jobs are numbered, so its escrow account also reveals contracts whose start this client never saw.
        """
        purse = await self.purse(NodeId(buyer)) if buyer is not None else None
        numbers = range(purse.newest_number, 0, -1)[:RPC_ACCOUNTS_MAX] if purse is not None else ()
        recent_jobs = (job_id(purse.owner, number) for number in numbers) if purse is not None else ()
        return sorted({*self._memory.jobs, *self._foreign_jobs, *recent_jobs})

    async def _settle_starts(self) -> None:
        """Wait for each `Start` that may still land, such as one sent before a crash, and forget what has ended."""
        if not self._memory.jobs:
            return
        last_slot = await self.slot() + BLOCKHASHES_MAX
        with trio.move_on_after(SEND_TIMEOUT_S):
            while True:
                slot = await self.slot()
                contracts = await self._contracts(sorted(self._memory.jobs))
                if slot > last_slot or self._memory.jobs.keys() <= contracts.keys():
                    return
                await trio.sleep(CHAIN_RETRY_MAX_S)

    def _remember(self, contract: Contract) -> None:
        """Update the set of tracked contracts.

        A closed contract stays on the chain until its buyer releases it, so the worker can forget it.
        """
        if self.signer == contract.worker and contract.closed:
            self._memory.saw_slot(self._rpc.seen_slot)
            self._memory.forget(contract.job)
        elif self.signer in (contract.worker, contract.requester):
            self._memory.saw_slot(self._rpc.seen_slot)
            self._memory.keep(contract.job, self._rpc.seen_slot)
        else:
            self._memory.forget(contract.job)
            self._foreign_jobs[contract.job] = None

    async def slot_hash(self, slot: int) -> bytes | None:
        account = await self._rpc.get_account(bytes(SLOT_HASHES_SYSVAR))
        return find_slot_hash(account.data, slot) if account else None

    async def lamports_needed(self, transactions: int, signatures: int) -> int:
        fees = transactions * self._rpc.policy.priority_fee_max_lamports + signatures * LAMPORTS_PER_SIGNATURE
        return await self._rpc.rent(0) + fees

    async def wallet(self, owner: bytes, *, finalized: bool = False) -> Wallet:
        """Return the owner's lamports, and the micro-CYX in its associated token account."""
        mint = Pubkey.from_bytes((await self.config()).mint)
        tokens = associated_token_address(Pubkey.from_bytes(owner), mint)
        wallet, account = await self._read([owner, bytes(tokens)], finalized)
        token_account = read_token_account(account.data) if account and account.owner == bytes(TOKEN_PROGRAM) else None
        return Wallet(wallet.lamports if wallet else 0, MicroCyx(token_account.amount if token_account else 0))

    async def submit(self, *actions: Instruction) -> str:
        """Send the actions in one transaction, after reading the accounts they need, and return its signature.

        If another juror takes the chosen registry entry first, a check-in is retried with a different entry.
        """
        starts = {
            job_id(action.requester, action.terms.number): action for action in actions if isinstance(action, Start)
        }
        new_jobs = starts.keys() - self._memory.jobs.keys()
        for job, start in starts.items():
            self._memory.saw_slot(self._rpc.seen_slot)
            self._memory.keep(job, start.terms.last_slot + 1)
            self._memory.flush()  # A contract must not start unless a restart would find it.
        try:
            signature = await self._submit(actions)
        except ChainRejected:
            for job in new_jobs:
                self._memory.forget(job)
            raise
        if not (self._memory.slot and all(isinstance(action, CheckIn) for action in actions)):
            self._memory.saw_slot(self._rpc.seen_slot)  # The slot protects contracts, which a renewal does not touch.
        return signature

    async def _submit(self, actions: Sequence[Instruction]) -> str:
        check_ins = {action.pool: action for action in actions if isinstance(action, CheckIn)}
        # Only a private chain has short registrations. Their renewals are frequent, and it has no fee market.
        is_routine = (
            len(check_ins) == len(actions)
            and check_ins.keys() <= self._juror_pools
            and all(check_in.memory_mb for check_in in check_ins.values())
            and (await self.config()).waits.check_in <= SHORT_REGISTRATION_SLOTS
        )
        for attempt in range(CHECK_IN_ATTEMPTS_MAX):
            if is_routine and not attempt:
                # The program finds our entries by key. If one has gone, index 0 is either free or refused as taken.
                places = dict.fromkeys(check_ins, 0)
                encoder = InstructionEncoder(self._program, self.signer, await self.config(), {}, places)
            else:
                encoder = await self._encoder(actions)
            instructions = [*encoder.encode(actions), *self._memo_for(actions)]
            try:
                signature = await send_and_confirm(
                    self._rpc, instructions, [self._keypair], self._sent_fees, with_budget=not is_routine
                )
            except TransactionFault as fault:
                rejection = self._explain_fault(fault, instructions)
                if rejection.code != PLACE_TAKEN or attempt == CHECK_IN_ATTEMPTS_MAX - 1:
                    raise rejection from fault
            else:
                self._juror_pools -= check_ins.keys()
                self._juror_pools |= {pool for pool, check_in in check_ins.items() if check_in.memory_mb}
                if is_routine and signature in self._sent_fees:
                    self._renewal_fees[signature] = self._sent_fees[signature]
                for job, contract in encoder.contracts.items():
                    if Release(job) in actions or (Close(job) in actions and contract.worker == self.signer):
                        self._memory.forget(job)
                return signature
        raise AssertionError("the last attempt returns or raises")

    def _memo_for(self, actions: Sequence[Instruction]) -> list[SolanaInstruction]:
        """Return a random memo for a payment. Other actions gain nothing from being executed twice."""
        if self._randomness is None or not all(isinstance(action, Deposit | Withdraw | Stake) for action in actions):
            return []
        return [SolanaInstruction(MEMO_PROGRAM, self._randomness.bytes(8).hex().encode(), [])]

    async def _encoder(self, actions: Sequence[Instruction]) -> InstructionEncoder:
        config = await self.config()
        jobs = {
            action.job
            for action in actions
            if not isinstance(action, Deposit | Withdraw | Stake | CheckIn | Start | CancelAwards)
        }
        jobs -= {job_id(action.requester, action.terms.number) for action in actions if isinstance(action, Start)}
        contracts = await self._contracts(sorted(jobs))
        for job in jobs - contracts.keys():
            raise ChainRejected(f"contract {base58(job)} is not on the chain: released, or never started")
        places = {}
        if pools := [action.pool for action in actions if isinstance(action, CheckIn)]:
            accounts = await self._rpc.get_accounts([bytes(registry_address(self._program, pool)) for pool in pools])
            for pool, account in zip(pools, accounts, strict=True):
                places[pool] = choose_place(self._registry_of(pool, account), self.signer, config, self._rpc.seen_slot)
        return InstructionEncoder(self._program, self.signer, config, contracts, places)

    async def _contracts(self, jobs: Sequence[JobId]) -> dict[JobId, Contract]:
        """Return the contracts of `jobs` that exist. Each batch of RPC_ACCOUNTS_MAX is read from a single slot."""
        contracts = {}
        since_slot = self._rpc.seen_slot
        for first in range(0, len(jobs), RPC_ACCOUNTS_MAX):
            batch = jobs[first : first + RPC_ACCOUNTS_MAX]
            accounts = await self._rpc.get_accounts([bytes(contract_address(self._program, job)) for job in batch])
            for job, account in zip(batch, accounts, strict=True):
                if account is not None and account.owner == self.program:
                    contracts[job] = _decode(account.data)
                    self._remember(contracts[job])
                else:
                    self._memory.missing(job, since_slot)
                    self._foreign_jobs.pop(job, None)
        return contracts

    async def _read(self, addresses: Sequence[bytes], finalized: bool) -> list[AccountData | None]:
        return await (self._rpc.get_finalized_accounts if finalized else self._rpc.get_accounts)(addresses)

    def _program_data(self, account: AccountData) -> bytes:
        if account.owner != self.program:
            raise RemoteError("an account of the Solana program has an unexpected owner")
        return account.data

    def _explain_fault(self, fault: TransactionFault, instructions: Sequence[SolanaInstruction]) -> ChainRejected:
        if fault.error in ("AccountNotFound", "InsufficientFundsForFee"):
            address = base58(self.signer)
            fix = (
                f"send SOL to {address} with `cyxnode network grant`, or on a local chain `cyxnode chain airdrop --to`"
            )
            return ChainRejected("the wallet has too little SOL for the fee", fix=fix, logs=fault.logs)
        failure = instruction_error(fault.error)
        if failure is None or not 0 <= failure[0] < len(instructions):
            return fault
        index, code = failure
        program = instructions[index].program_id
        if program == ED25519_PRECOMPILE:
            return ChainRejected("a signature does not verify", fix="collect the signatures again", logs=fault.logs)
        if program != self._program or code is None:
            cause, fix = cause_and_fix(fault.error)
        else:
            cause, fix = CAUSES_AND_FIXES.get(code, (fault.message, fault.fix))
        return ChainRejected(cause, fix=fix, code=code, logs=fault.logs)


def _decode(data: bytes) -> Contract:
    if is_former(data):
        fix = "its upgrade authority runs `cyxnode chain deploy --upgrade`, which settles such contracts"
        raise LocalError("this network still has a contract of an earlier release", field="program", fix=fix)
    return decode_contract(data)
