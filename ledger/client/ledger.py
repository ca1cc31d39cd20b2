"""The port `Ledger` on any Solana cluster: accounts decoded, wishes turned into confirmed transactions."""

from __future__ import annotations

from collections.abc import Sequence

from solders.instruction import Instruction as SolanaInstruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Config, Contract, Purse, Roll, State, Wallet
from ...protocol.contract.instructions import CancelAwards, CheckIn, Deposit, Instruction, Stake, Start, Withdraw
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainRejected, LocalError, RemoteError
from ...protocol.latest import Latest
from ...protocol.units import JobId, MicroCyx, NodeId, base58
from ..contracts.errors import ERRORS, PLACE_TAKEN
from ..contracts.instructions import Encoder, choose_place
from ..contracts.layout import (
    CONTRACT_BYTES,
    CONTRACT_TAG,
    POOL_AT,
    PURSE_BYTES,
    REQUESTER_AT,
    WORKER_AT,
    config_address,
    contract_address,
    decode_config,
    decode_contract,
    decode_purse,
    decode_roll,
    purse_address,
    roll_address,
)
from ..limits import CHECK_IN_ATTEMPTS_MAX, SIGNED_KNOWN_MAX
from ..runtime.addresses import (
    CLOCK_SYSVAR,
    ED25519_PRECOMPILE,
    SLOT_HASHES_SYSVAR,
    TOKEN_PROGRAM,
    associated_token_address,
)
from ..runtime.slot_hashes import find_slot_hash
from .ending import read_ending
from .rpc import AccountData, HistoryRpc, TransactionFault, time_of
from .sender import send_and_confirm
from .token import read_token_account
from .transaction import instruction_error


class LedgerClient:
    """The program `program` (32 bytes) as seen and signed by `key`, through `rpc`."""

    def __init__(self, rpc: HistoryRpc, key: KeyPair, program: bytes) -> None:
        self._rpc = rpc
        self._keypair = Keypair.from_seed(key.seed)
        self._signer = key.node_id
        self._program = Pubkey.from_bytes(program)
        self._config: Config | None = None
        self._purse_rent = 0
        self._signed = Latest[str, None](SIGNED_KNOWN_MAX)

    @property
    def program(self) -> bytes:
        """Address of the program."""
        return bytes(self._program)

    @property
    def signer(self) -> NodeId:
        """Whose key signs."""
        return self._signer

    async def config(self) -> Config:
        """The Config account, read once: it does not change. LocalError when the program is not initialised there."""
        if self._config is None:
            account = await self._rpc.get_account(bytes(config_address(self._program)))
            if account is None:
                text = f"no initialised program {base58(self.program)} on this cluster"
                raise LocalError(text, field="program", fix="check the program id and the RPC address")
            self._config = decode_config(self._owned(account))
        return self._config

    async def genesis(self) -> bytes:
        """See the port. Empty where the program is not initialised."""
        account = await self._rpc.get_account(bytes(config_address(self._program)))
        return b"" if account is None else decode_config(self._owned(account)).genesis

    async def slot(self) -> int:
        """See the port."""
        return (await self._rpc.time()).slot

    async def purse(self, owner: NodeId) -> Purse | None:
        """See the port."""
        config, address = await self.config(), bytes(purse_address(self._program, owner))
        clock, account = await self._rpc.get_accounts([bytes(CLOCK_SYSVAR), address])
        if account is None or account.owner != self.program:  # strangers may have sent lamports to its address
            return None
        self._purse_rent = self._purse_rent or await self._rpc.rent(PURSE_BYTES)
        return decode_purse(
            account.data, config, slot=time_of(clock).slot, lamports=max(0, account.lamports - self._purse_rent)
        )

    async def roll(self, pool: bytes) -> Roll:
        """See the port."""
        account = await self._rpc.get_account(bytes(roll_address(self._program, pool)))
        if account is None or account.owner != self.program:
            return Roll(pool, ())
        return decode_roll(account.data)

    async def contract(self, job: JobId) -> Contract | None:
        """See the port."""
        return (await self._contracts([job])).get(job)

    async def contracts(self, party: NodeId) -> tuple[Contract, ...]:
        """See the port."""
        return (*await self._holding(REQUESTER_AT, party), *await self._holding(WORKER_AT, party))

    async def ended(self, seen: Contract) -> Contract | None:
        """See the port."""
        return await read_ending(self._rpc, self.program, seen)

    async def under_review(self, pool: bytes) -> tuple[Contract, ...]:
        """See the port."""
        waiting = (State.CLAIMED, State.OBJECTED)
        return tuple(one for one in await self._holding(POOL_AT, pool) if one.state in waiting)

    async def _holding(self, at: int, key: bytes) -> tuple[Contract, ...]:
        """Contracts with these 32 bytes at this place."""
        found = await self._rpc.get_program_accounts(
            self.program, tag=CONTRACT_TAG, size=CONTRACT_BYTES, holding=(at, key)
        )
        return tuple(decode_contract(self._owned(account)) for _, account in found)

    async def slot_hash(self, slot: int) -> bytes | None:
        """See the port."""
        account = await self._rpc.get_account(bytes(SLOT_HASHES_SYSVAR))
        return find_slot_hash(account.data, slot) if account else None

    async def wallet(self, owner: bytes) -> Wallet:
        """Lamports, and micro-CYX in the associated token account."""
        mint = Pubkey.from_bytes((await self.config()).mint)
        tokens = associated_token_address(Pubkey.from_bytes(owner), mint)
        wallet, account = await self._rpc.get_accounts([owner, bytes(tokens)])
        held = read_token_account(account.data) if account and account.owner == bytes(TOKEN_PROGRAM) else None
        return Wallet(wallet.lamports if wallet else 0, MicroCyx(held.amount if held else 0))

    async def submit(self, *wished: Instruction) -> str:
        """See the port. Reads first what the wishes name. Who checks in may lose a free place to somebody faster, and
        then takes another."""
        for attempt in range(CHECK_IN_ATTEMPTS_MAX):
            encoder = await self._encoder(wished)
            instructions = encoder.encode(wished)
            try:
                return await send_and_confirm(self._rpc, instructions, [self._keypair], self._signed)
            except TransactionFault as fault:
                rejected = self._explained(fault, instructions)
                if rejected.code != PLACE_TAKEN or attempt == CHECK_IN_ATTEMPTS_MAX - 1:
                    raise rejected from fault
        raise AssertionError("the last attempt returns or raises")

    async def _encoder(self, wished: Sequence[Instruction]) -> Encoder:
        config = await self.config()
        jobs = {
            wish.job
            for wish in wished
            if not isinstance(wish, Deposit | Withdraw | Stake | CheckIn | Start | CancelAwards)
        }
        contracts = await self._contracts(sorted(jobs))
        for job in jobs - contracts.keys():
            raise ChainRejected(f"contract {base58(job)} is not on the chain: finished, or never started")
        places = {}
        for pool in {wish.pool for wish in wished if isinstance(wish, CheckIn)}:
            places[pool] = choose_place(await self.roll(pool), self._signer, config, await self.slot())
        return Encoder(self._program, self._signer, config, contracts, places)

    async def _contracts(self, jobs: Sequence[JobId]) -> dict[JobId, Contract]:
        """Those that are on the chain, read in one slot."""
        addresses = [bytes(contract_address(self._program, job)) for job in jobs]
        found = await self._rpc.get_accounts(addresses) if addresses else []
        read = (decode_contract(one.data) for one in found if one is not None and one.owner == self.program)
        return {contract.job: contract for contract in read}

    def _owned(self, account: AccountData) -> bytes:
        if account.owner != self.program:
            raise RemoteError("an account of the program has another owner")
        return account.data

    def _explained(self, fault: TransactionFault, instructions: Sequence[SolanaInstruction]) -> ChainRejected:
        if fault.error in ("AccountNotFound", "InsufficientFundsForFee"):
            address = base58(self._signer)
            fix = f"send SOL to {address}; on the local chain: cyxnode chain airdrop --to {address}"
            return ChainRejected(f"the wallet has too little SOL for the fee (fix: {fix})", logs=fault.logs)
        found = instruction_error(fault.error)
        if found is None or not 0 <= found[0] < len(instructions):
            return fault
        index, code = found
        program = instructions[index].program_id
        if program == ED25519_PRECOMPILE:
            return ChainRejected("a signature does not verify (fix: collect the signatures again)", logs=fault.logs)
        if program != self._program or code is None:
            return ChainRejected(str(fault), code=code, logs=fault.logs)
        return ChainRejected(ERRORS.get(code, str(fault)), code=code, logs=fault.logs)
