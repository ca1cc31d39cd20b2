"""`Rpc` on Solana's JSON-RPC, for any cluster and any transport.

One URL may stand for several servers, some of them behind, and a server that restarts replays old slots while it
answers. So every read names the newest slot that this client has seen (`minContextSlot`), and an answer from an older
one is no answer. That slot belongs to one genesis hash: a chain that was reset is read from its own beginning.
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
    LatestBlockhash,
    Listed,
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
_PROGRAM_ACCOUNTS: Any = ValueAtSlot[list[Listed]] | list[Listed]  # some endpoints ignore withContext
_TRANSACTION: Any = dict[str, Any] | None
TRANSACTION_VERSION_MAX = 1


class JsonRpc:
    """See Rpc and HistoryRpc. Also FaucetRpc on the local chain and, for SOL alone, on Solana's test networks.

    `name` stands for the endpoint in messages, and `secrets` never appear in one. Clients behind one IP address share
    a `limiter`, or its store.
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

    # what is known without asking -----------------------------------------------------------------------------------

    @property
    def poll_s(self) -> float:
        """See Rpc. It grows with the queue, so that polling leaves room for the calls that move a job on."""
        if not self._limiter.limited:
            return 0.0
        return min(limits.LIMITED_POLL_MAX_S, limits.LIMITED_POLL_S + self._limiter.queued_s)

    @property
    def seen_slot(self) -> int:
        """See Rpc."""
        return self._seen_slots.get(self._genesis, 0)

    def require_slot(self, slot: int) -> None:
        """See Rpc."""
        if slot > self.seen_slot:
            self._seen_slots[self._genesis] = slot
            self._seen_at = -math.inf

    # reads ----------------------------------------------------------------------------------------------------------

    async def get_account(self, address: bytes) -> AccountData | None:
        """See Rpc."""
        return (await self._accounts.get([address]))[0]

    async def get_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        """See Rpc."""
        return await self._accounts.get(addresses)

    async def get_finalized_accounts(self, addresses: Sequence[bytes]) -> list[AccountData | None]:
        """See Rpc."""
        params = [[base58(address) for address in addresses], {**_BASE64, "commitment": "finalized"}]
        answer = await self._call("getMultipleAccounts", params, ValueAtSlot[list[AccountInfo | None]])
        return self._each_account(answer.value, len(addresses))

    async def get_program_accounts(
        self, program: bytes, *, tag: int, size: int, holding: tuple[int, bytes] | None = None
    ) -> list[tuple[bytes, AccountData]]:
        """See Rpc."""
        held = [(0, bytes([tag])), *([holding] if holding else [])]
        filters = [{"dataSize": size}, *({"memcmp": {"offset": at, "bytes": base58(part)}} for at, part in held)]
        options = {**_BASE64, "filters": filters, "withContext": True}
        answer = await self._read(_asking("getProgramAccounts", base58(program), **options), _PROGRAM_ACCOUNTS)
        found = answer.value if isinstance(answer, ValueAtSlot) else answer
        return [(self._id(one.pubkey), self._data(one.account)) for one in found]

    async def time(self) -> ChainTime:
        """See Rpc."""
        return time_of(await self.get_account(bytes(CLOCK_SYSVAR)))

    async def slot(self) -> int:
        """See Rpc. Where calls are scarce, the slot of an answer that has just come will do."""
        if not self._limiter.limited or trio.current_time() - self._seen_at > limits.SLOT_FRESH_S:
            await self.get_account(bytes(CLOCK_SYSVAR))
        return self.seen_slot

    async def finalized_slot(self) -> int:
        """See Rpc."""
        return await self._call("getSlot", [{"commitment": "finalized"}], Count)

    @property
    def slot_ms_measured(self) -> bool:
        """See Rpc."""
        return self._timer.measured

    async def slot_ms(self) -> int:
        """See Rpc."""
        if trio.current_time() - self._sampled_at > limits.SLOT_SAMPLES_KEPT_S:
            self._sampled_at = trio.current_time()
            with suppress(ChainUnreachable):  # the timer then goes by what it had, or by the slots of other answers
                method, kind = "getRecentPerformanceSamples", list[PerformanceSample]
                self._timer.take_samples(await self._call(method, [limits.SLOT_SAMPLES], kind))
        return self._timer.slot_ms

    async def genesis_hash(self) -> bytes:
        """See Rpc."""
        self._genesis = self._id(await self._call("getGenesisHash", [], str))
        return self._genesis

    async def rent(self, size: int) -> int:
        """See Rpc."""
        asked_at, lamports = self._rents.get(size, (-math.inf, 0))
        if trio.current_time() - asked_at > limits.RENT_KEPT_S:
            lamports = await self._call("getMinimumBalanceForRentExemption", [size], Count)
            self._rents[size] = trio.current_time(), lamports
        return lamports

    # transactions ---------------------------------------------------------------------------------------------------

    async def latest_blockhash(self) -> Blockhash:
        """See Rpc."""
        answer = await self._read(_asking("getLatestBlockhash"), ValueAtSlot[LatestBlockhash], urgent=True)
        return Blockhash(self._id(answer.value.blockhash), answer.context.slot)

    async def blockhash_expired(self, blockhash: Blockhash) -> int | None:
        """See Rpc."""
        build = _asking("isBlockhashValid", base58(blockhash.value))
        answer = await self._read_once(build, ValueAtSlot[bool], since_slot=blockhash.slot)
        return None if answer.value else answer.context.slot

    async def send(self, transaction: bytes, *, since_slot: int = 0) -> str:
        """See Rpc."""
        options = {**_BASE64, "preflightCommitment": "confirmed", "minContextSlot": since_slot}
        self.last_sent = transaction
        return await self._call("sendTransaction", [b64encode(transaction).decode(), options], str, urgent=True)

    async def simulate(self, transaction: bytes) -> Simulation:
        """See Rpc."""
        build = _asking("simulateTransaction", b64encode(transaction).decode(), **_BASE64)
        outcome = (await self._read(build, ValueAtSlot[SimulationOutcome], urgent=True)).value
        return Simulation(outcome.err, outcome.units_consumed or 0, outcome.logs or ())

    async def status(self, signature: str, *, since_slot: int = 0, signed_slot: int = 0) -> TransactionStatus | None:
        """See Rpc."""
        slot, found = (await self._statuses.get([signature]))[0]
        if found is None:
            self._must_have_seen(since_slot, slot)
        if found is None and since_slot and slot - signed_slot > limits.STATUS_CACHE_SLOTS:
            params = [[signature], {"searchTransactionHistory": True}]
            answer = await self._call("getSignatureStatuses", params, ValueAtSlot[tuple[SignatureStatus | None]])
            self._must_have_seen(since_slot, answer.context.slot)
            [found] = answer.value
        if found is None:
            return None
        status = TransactionStatus(found.slot, found.err, found.confirmation_status or "processed")
        if status.confirmed and self._genesis:
            self.require_slot(status.slot)  # so that later reads show what it did
        return status

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        """See Rpc. Where calls are scarce, the last answer holds for a while, whichever accounts it was for."""
        if not self._limiter.limited or trio.current_time() - self._fees_at > limits.FEES_KEPT_S:
            names = [base58(address) for address in addresses]
            found = await self._call("getRecentPrioritizationFees", [names], list[Fee], urgent=True)
            self._fees, self._fees_at = [fee.prioritization_fee for fee in found], trio.current_time()
        return self._fees

    # the faucet and history -----------------------------------------------------------------------------------------

    async def request_airdrop(self, address: bytes, lamports: int) -> str:
        """See FaucetRpc."""
        return await self._call("requestAirdrop", [base58(address), lamports], str)

    async def request_tokens(self, address: bytes, micro_cyx: int) -> str:
        """See FaucetRpc."""
        return await self._call("cyx_requestTokens", [base58(address), micro_cyx], str)

    async def fund_purse(self, owner: bytes, micro_cyx: int, lamports: int) -> str:
        """See FaucetRpc."""
        return await self._call("cyx_fundPurse", [base58(owner), micro_cyx, lamports], str)

    async def signatures(
        self, address: bytes, *, limit: int, before: str | None = None, until: str | None = None
    ) -> list[dict[str, Any]]:
        """See HistoryRpc. Without `until` and what is older."""
        bounds = {name: value for name, value in (("before", before), ("until", until)) if value}
        build = _asking("getSignaturesForAddress", base58(address), limit=limit, **bounds)
        return await self._read(build, list[dict[str, Any]])

    async def transaction(self, signature: str) -> dict[str, Any] | None:
        """See HistoryRpc. The method takes no minContextSlot, so a server that does not know it may just be behind."""
        options = {**_BASE64, "commitment": "confirmed", "maxSupportedTransactionVersion": TRANSACTION_VERSION_MAX}
        for pause_s in (0, *limits.BEHIND_PAUSES_S):
            await trio.sleep(pause_s)
            found: dict[str, Any] | None = await self._call("getTransaction", [signature, options], _TRANSACTION)
            if found is not None:
                return found
        return None

    # monotonic reads ------------------------------------------------------------------------------------------------

    async def _read(self, build: Callable[[Options], RpcCall], kind: type[T], *, urgent: bool = False) -> T:
        """As `_read_once`, but a server that is behind is asked again for REPLAY_PATIENCE_S."""
        patient_until = trio.current_time() + limits.REPLAY_PATIENCE_S
        tries = 0
        while True:
            try:
                return await self._read_once(build, kind, urgent=urgent)
            except RpcBehind:
                if trio.current_time() >= patient_until:
                    raise
            pause_s = limits.BEHIND_PAUSES_S[min(tries, len(limits.BEHIND_PAUSES_S) - 1)]
            tries = tries + 1
            if tries % 5 != 2 or self._genesis == await self.genesis_hash():  # behind again: is it another chain?
                await trio.sleep(pause_s)

    async def _read_once(
        self, build: Callable[[Options], RpcCall], kind: type[T], *, since_slot: int = 0, urgent: bool = False
    ) -> T:
        """A read at `confirmed`, from no slot older than any that was seen before it was sent."""
        if not self._genesis:
            await self.genesis_hash()
        least = since_slot
        genesis = self._genesis

        def question() -> RpcCall:
            nonlocal least, genesis
            least = max(since_slot, self.seen_slot)
            genesis = self._genesis
            return build({"commitment": "confirmed", "minContextSlot": least})

        try:
            answer = await self._caller.call(question, kind, urgent=urgent)
        except RpcBehind:
            raise self._behind(least) from None
        if isinstance(answer, ValueAtSlot):
            slot = answer.context.slot
            self._must_have_seen(least, slot)
            if least and slot > least + limits.SLOT_LEAP_MAX:
                genesis = await self.genesis_hash()  # another chain's slot must not become this one's minimum
            if genesis == self._genesis and slot >= self.seen_slot:
                self._seen_slots[genesis], self._seen_at = slot, trio.current_time()
                self._timer.see(self._seen_at, slot)
        return answer

    def _must_have_seen(self, least: int, slot: int) -> None:
        if slot < least:
            raise self._behind(least)

    def _behind(self, slot: int) -> RpcBehind:
        return RpcBehind(f"{self._name} is behind slot {slot}, which the chain has reached: it may be catching up")

    # batches --------------------------------------------------------------------------------------------------------

    async def _fetch_accounts(self, close: Callable[[], list[bytes]]) -> list[AccountData | None]:
        def build(options: Options) -> RpcCall:
            names = [base58(address) for address in close()]
            method = self._limiter.least_busy("getAccountInfo", "getMultipleAccounts")  # each has a limit of its own
            if len(names) == 1 and method == "getAccountInfo":
                return RpcCall("getAccountInfo", [names[0], {**_BASE64, **options}])
            return RpcCall("getMultipleAccounts", [names, {**_BASE64, **options}])

        found = (await self._read(build, _ONE_OR_MORE_ACCOUNTS)).value
        return self._each_account(found if isinstance(found, list) else [found], len(close()))

    async def _fetch_statuses(self, close: Callable[[], list[str]]) -> list[tuple[int, SignatureStatus | None]]:
        """From the server's cache of recent statuses, each with the slot of the answer."""
        await trio.sleep_until(self._statuses_at + min(self.poll_s, limits.LIMITED_POLL_S))

        def build() -> RpcCall:
            self._statuses_at = trio.current_time()
            return RpcCall("getSignatureStatuses", [close()])

        answer = await self._caller.call(build, ValueAtSlot[list[SignatureStatus | None]])
        if len(answer.value) != len(close()):
            raise self._caller.strange()
        return [(answer.context.slot, found) for found in answer.value]

    # decoding -------------------------------------------------------------------------------------------------------

    async def _call(self, method: str, params: list[Any], kind: type[T], *, urgent: bool = False) -> T:
        return await self._caller.call(lambda: RpcCall(method, params), kind, urgent=urgent)

    def _each_account(self, accounts: list[AccountInfo | None], asked: int) -> list[AccountData | None]:
        if len(accounts) != asked:
            raise self._caller.strange()
        return [self._data(account) if account else None for account in accounts]

    def _data(self, account: AccountInfo) -> AccountData:
        return AccountData(account.data[0], self._id(account.owner), account.lamports)

    def _id(self, text: str) -> bytes:
        """32 bytes in base58."""
        try:
            return parse_id(text, field="id")
        except LocalError:
            raise self._caller.strange() from None


def _asking(method: str, *params: Any, **options: Any) -> Callable[[Options], RpcCall]:
    return lambda more: RpcCall(method, [*params, {**options, **more}])
