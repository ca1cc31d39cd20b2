"""`Rpc` on Solana's JSON-RPC, for any cluster and any transport.

One URL may stand for several servers, some of them behind, and a server that restarts replays old slots while it
answers. So every read names the newest slot that this client has seen (`minContextSlot`), and responses from older
slots are rejected. The slot is tracked per genesis hash, so that a chain can still be read after a reset.
"""

from __future__ import annotations

import math
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import ChainUnreachable, LocalError
from ...protocol.units import base58, parse_id
from .. import limits
from ..runtime.addresses import CLOCK_SYSVAR
from .answers import (
    AccountInfo,
    Count,
    Fee,
    KeyedAccount,
    LatestBlockhash,
    PerformanceSample,
    RpcCall,
    SignatureStatus,
    SimulationOutcome,
    ValueAtSlot,
)
from .batching import Batcher
from .caller import RpcCaller
from .policy import SendPolicy
from .rate_limit import RateLimiter
from .rpc import AccountData, Blockhash, ChainTime, RpcBehind, Simulation, TransactionStatus, time_of
from .slot_time import SlotTimer
from .transport import RpcTransport

T = TypeVar("T")
Options = dict[str, Any]
_BASE64 = {"encoding": "base64"}
_ONE_OR_MORE_ACCOUNTS: Any = ValueAtSlot[list[AccountInfo | None] | AccountInfo | None]
_PROGRAM_ACCOUNTS: Any = ValueAtSlot[list[KeyedAccount]] | list[KeyedAccount]  # some endpoints ignore withContext
_TRANSACTION: Any = dict[str, Any] | None
TRANSACTION_VERSION_MAX = 1


class JsonRpc:
    """Implements `Rpc` and `HistoryRpc`, whose methods are documented there.

    It also implements `FaucetRpc` on the local chain and, for SOL only, on Solana's test networks. Error messages refer
    to the endpoint by `name`, and have `secrets` redacted. Clients behind one IP address share a `limiter`, or its
    store.
    """

    def __init__(
        self,
        transport: RpcTransport,
        name: str,
        policy: SendPolicy | None = None,
        limiter: RateLimiter | None = None,
        *,
        secrets: tuple[str, ...] = (),
    ) -> None:
        self.policy = policy or SendPolicy()
        self.last_sent = b""
        """The newest transaction that was handed to the endpoint."""
        self._name = name
        self._limiter = limiter or RateLimiter(self.policy.rate_limit or "auto")
        self._caller = RpcCaller(transport, name, self._limiter, secrets)
        self._accounts = Batcher(self._fetch_accounts, limits.RPC_ACCOUNTS_MAX)
        self._statuses = Batcher(self._fetch_statuses, limits.SIGNATURE_STATUSES_MAX)
        self._genesis = b""
        self._seen_slots = BoundedDict[bytes, int](limits.CHAINS_KNOWN_MAX)
        self._timer = SlotTimer()
        self._rents: dict[int, tuple[float, int]] = {}
        self._fees: list[int] = []
        self._seen_at = self._sampled_at = self._fees_at = self._statuses_at = -math.inf

    # cached state ---------------------------------------------------------------------------------------------------

    @property
    def poll_s(self) -> float:
        """The minimum polling interval. It grows with the queue, so that polling does not crowd out other calls."""
        if not self._limiter.limited:
            return 0.0
        return min(limits.LIMITED_POLL_MAX_S, limits.LIMITED_POLL_S + self._limiter.queued_s)

    @property
    def seen_slot(self) -> int:
        return self._seen_slots.get(self._genesis, 0)

    def require_slot(self, slot: int) -> None:
        if slot > self.seen_slot:
            self._seen_slots[self._genesis] = slot
            self._seen_at = -math.inf

    # reads ----------------------------------------------------------------------------------------------------------

    async def get_account(self, address: bytes) -> AccountData | None:
        return (await self._accounts.get([address]))[0]

    async def get_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        return await self._accounts.get(addresses)

    async def get_finalized_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        params = [[base58(address) for address in addresses], {**_BASE64, "commitment": "finalized"}]
        response = await self._call("getMultipleAccounts", params, ValueAtSlot[list[AccountInfo | None]])
        return self._decode_accounts(response.value, len(addresses))

    async def get_program_accounts(
        self, program: bytes, *, tag: int, size: int, holding: tuple[int, bytes] | None = None
    ) -> list[tuple[bytes, AccountData]]:
        patterns = [(0, bytes([tag])), *([holding] if holding else [])]
        filters = [
            {"dataSize": size},
            *({"memcmp": {"offset": offset, "bytes": base58(part)}} for offset, part in patterns),
        ]
        options = {**_BASE64, "filters": filters, "withContext": True}
        response = await self._read(_call_builder("getProgramAccounts", base58(program), **options), _PROGRAM_ACCOUNTS)
        entries = response.value if isinstance(response, ValueAtSlot) else response
        return [(self._decode_id(entry.pubkey), self._decode_account(entry.account)) for entry in entries]

    async def time(self) -> ChainTime:
        return time_of(await self.get_account(bytes(CLOCK_SYSVAR)))

    async def slot(self) -> int:
        """Return the current slot. Under a rate limit, the slot of a very recent response is reused."""
        if not self._limiter.limited or trio.current_time() - self._seen_at > limits.SLOT_FRESH_S:
            await self.get_account(bytes(CLOCK_SYSVAR))
        return self.seen_slot

    async def finalized_slot(self) -> int:
        return await self._call("getSlot", [{"commitment": "finalized"}], Count)

    @property
    def slot_ms_measured(self) -> bool:
        return self._timer.measured

    async def slot_ms(self) -> int:
        if trio.current_time() - self._sampled_at > limits.SLOT_SAMPLES_TTL_S:
            self._sampled_at = trio.current_time()
            # On failure, the timer keeps its earlier samples or times the slots of other responses.
            with suppress(ChainUnreachable):
                samples = await self._call(
                    "getRecentPerformanceSamples", [limits.SLOT_SAMPLES], list[PerformanceSample]
                )
                self._timer.take_samples(samples)
        return self._timer.slot_ms

    async def genesis_hash(self) -> bytes:
        self._genesis = self._decode_id(await self._call("getGenesisHash", [], str))
        return self._genesis

    async def rent(self, size: int) -> int:
        fetched_at, lamports = self._rents.get(size, (-math.inf, 0))
        if trio.current_time() - fetched_at > limits.RENT_TTL_S:
            lamports = await self._call("getMinimumBalanceForRentExemption", [size], Count)
            self._rents[size] = trio.current_time(), lamports
        return lamports

    # transactions ---------------------------------------------------------------------------------------------------

    async def latest_blockhash(self) -> Blockhash:
        response = await self._read(_call_builder("getLatestBlockhash"), ValueAtSlot[LatestBlockhash], urgent=True)
        return Blockhash(self._decode_id(response.value.blockhash), response.context.slot)

    async def blockhash_expired(self, blockhash: Blockhash) -> int | None:
        build = _call_builder("isBlockhashValid", base58(blockhash.value))
        response = await self._read_once(build, ValueAtSlot[bool], since_slot=blockhash.slot)
        return None if response.value else response.context.slot

    async def send(self, transaction: bytes, *, since_slot: int = 0) -> str:
        options = {**_BASE64, "preflightCommitment": "confirmed", "minContextSlot": since_slot}
        self.last_sent = transaction
        return await self._call("sendTransaction", [b64encode(transaction).decode(), options], str, urgent=True)

    async def simulate(self, transaction: bytes) -> Simulation:
        build = _call_builder("simulateTransaction", b64encode(transaction).decode(), **_BASE64)
        outcome = (await self._read(build, ValueAtSlot[SimulationOutcome], urgent=True)).value
        return Simulation(outcome.err, outcome.units_consumed or 0, outcome.logs or ())

    async def status(self, signature: str, *, since_slot: int = 0, signed_slot: int = 0) -> TransactionStatus | None:
        slot, entry = (await self._statuses.get([signature]))[0]
        if entry is None:
            self._check_min_slot(since_slot, slot)
        if entry is None and since_slot and slot - signed_slot > limits.STATUS_CACHE_SLOTS:
            params = [[signature], {"searchTransactionHistory": True}]
            response = await self._call("getSignatureStatuses", params, ValueAtSlot[tuple[SignatureStatus | None]])
            self._check_min_slot(since_slot, response.context.slot)
            [entry] = response.value
        if entry is None:
            return None
        status = TransactionStatus(entry.slot, entry.err, entry.confirmation_status or "processed")
        if status.confirmed and self._genesis:
            self.require_slot(status.slot)  # so that later reads show what it did
        return status

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        """Return recent priority fees. Under a rate limit, the last response is briefly reused for any accounts."""
        if not self._limiter.limited or trio.current_time() - self._fees_at > limits.FEES_TTL_S:
            names = [base58(address) for address in addresses]
            fees = await self._call("getRecentPrioritizationFees", [names], list[Fee], urgent=True)
            self._fees = [fee.prioritization_fee for fee in fees]
            self._fees_at = trio.current_time()
        return self._fees

    # the faucet and history -----------------------------------------------------------------------------------------

    async def request_airdrop(self, address: bytes, lamports: int) -> str:
        return await self._call("requestAirdrop", [base58(address), lamports], str)

    async def request_tokens(self, address: bytes, micro_cyx: int) -> str:
        return await self._call("cyx_requestTokens", [base58(address), micro_cyx], str)

    async def fund_purse(self, owner: bytes, micro_cyx: int, lamports: int) -> str:
        return await self._call("cyx_fundPurse", [base58(owner), micro_cyx, lamports], str)

    async def signatures(self, address: bytes, *, limit: int, before: str | None = None) -> list[dict[str, Any]]:
        """List an address's transactions, newest first. `before` is an exclusive bound."""
        bounds = {"before": before} if before else {}
        build = _call_builder("getSignaturesForAddress", base58(address), limit=limit, **bounds)
        return await self._read(build, list[dict[str, Any]])

    async def transaction(self, signature: str) -> dict[str, Any] | None:
        """Fetch a transaction. The method takes no minContextSlot, so a miss is retried in case the server lags."""
        options = {**_BASE64, "commitment": "confirmed", "maxSupportedTransactionVersion": TRANSACTION_VERSION_MAX}
        for pause_s in (0, *limits.BEHIND_BACKOFF_S):
            await trio.sleep(pause_s)
            transaction: dict[str, Any] | None = await self._call("getTransaction", [signature, options], _TRANSACTION)
            if transaction is not None:
                return transaction
        return None

    # monotonic reads ------------------------------------------------------------------------------------------------

    async def _read(self, build: Callable[[Options], RpcCall], kind: type[T], *, urgent: bool = False) -> T:
        """Make a monotonic read, retrying for a limited time while the server is behind."""
        deadline = trio.current_time() + limits.REPLAY_TIMEOUT_S
        tries = 0
        while True:
            try:
                return await self._read_once(build, kind, urgent=urgent)
            except RpcBehind:
                if trio.current_time() >= deadline:
                    raise
            pause_s = limits.BEHIND_BACKOFF_S[min(tries, len(limits.BEHIND_BACKOFF_S) - 1)]
            tries = tries + 1
            if tries % 5 != 2 or self._genesis == await self.genesis_hash():  # the chain may have been reset
                await trio.sleep(pause_s)

    async def _read_once(
        self, build: Callable[[Options], RpcCall], kind: type[T], *, since_slot: int = 0, urgent: bool = False
    ) -> T:
        """Read at `confirmed`, requiring a slot at least as new as any that was seen before the request is sent."""
        if not self._genesis:
            await self.genesis_hash()
        min_slot = since_slot
        genesis = self._genesis

        def build_request() -> RpcCall:
            nonlocal min_slot, genesis
            min_slot = max(since_slot, self.seen_slot)
            genesis = self._genesis
            return build({"commitment": "confirmed", "minContextSlot": min_slot})

        try:
            response = await self._caller.call(build_request, kind, urgent=urgent)
        except RpcBehind:
            raise self._behind_error(min_slot) from None
        if isinstance(response, ValueAtSlot):
            slot = response.context.slot
            self._check_min_slot(min_slot, slot)
            if min_slot and slot > min_slot + limits.SLOT_LEAP_MAX:
                genesis = await self.genesis_hash()  # another chain's slot must not become this one's minimum
            if genesis == self._genesis and slot >= self.seen_slot:
                self._seen_slots[genesis] = slot
                self._seen_at = trio.current_time()
                self._timer.see(self._seen_at, slot)
        return response

    def _check_min_slot(self, min_slot: int, slot: int) -> None:
        if slot < min_slot:
            raise self._behind_error(min_slot)

    def _behind_error(self, slot: int) -> RpcBehind:
        return RpcBehind(f"{self._name} is behind slot {slot}, which the chain has reached: it may be catching up")

    # batches --------------------------------------------------------------------------------------------------------

    async def _fetch_accounts(self, close: Callable[[], list[bytes]]) -> list[AccountData | None]:
        def build(options: Options) -> RpcCall:
            names = [base58(address) for address in close()]
            method = self._limiter.least_busy("getAccountInfo", "getMultipleAccounts")  # each has a limit of its own
            if len(names) == 1 and method == "getAccountInfo":
                return RpcCall("getAccountInfo", [names[0], {**_BASE64, **options}])
            return RpcCall("getMultipleAccounts", [names, {**_BASE64, **options}])

        accounts = (await self._read(build, _ONE_OR_MORE_ACCOUNTS)).value
        return self._decode_accounts(accounts if isinstance(accounts, list) else [accounts], len(close()))

    async def _fetch_statuses(self, close: Callable[[], list[str]]) -> list[tuple[int, SignatureStatus | None]]:
        """Fetch a batch of statuses from the server's cache of recent ones, each with the slot of the response."""
        await trio.sleep_until(self._statuses_at + min(self.poll_s, limits.LIMITED_POLL_S))

        def build() -> RpcCall:
            self._statuses_at = trio.current_time()
            return RpcCall("getSignatureStatuses", [close()])

        response = await self._caller.call(build, ValueAtSlot[list[SignatureStatus | None]])
        if len(response.value) != len(close()):
            raise self._caller.malformed_response()
        return [(response.context.slot, entry) for entry in response.value]

    # decoding -------------------------------------------------------------------------------------------------------

    async def _call(self, method: str, params: list[Any], kind: type[T], *, urgent: bool = False) -> T:
        return await self._caller.call(lambda: RpcCall(method, params), kind, urgent=urgent)

    def _decode_accounts(self, accounts: list[AccountInfo | None], expected_count: int) -> list[AccountData | None]:
        if len(accounts) != expected_count:
            raise self._caller.malformed_response()
        return [self._decode_account(account) if account else None for account in accounts]

    def _decode_account(self, account: AccountInfo) -> AccountData:
        return AccountData(account.data[0], self._decode_id(account.owner), account.lamports)

    def _decode_id(self, text: str) -> bytes:
        """Decode a 32-byte base58 value from a response."""
        try:
            return parse_id(text, field="id")
        except LocalError:
            raise self._caller.malformed_response() from None


def _call_builder(method: str, *params: Any, **options: Any) -> Callable[[Options], RpcCall]:
    return lambda read_options: RpcCall(method, [*params, {**options, **read_options}])
