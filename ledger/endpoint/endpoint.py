"""A public RPC endpoint in front of a local cluster: a rate limiter, a load balancer and the RPC nodes behind it.

`post` is one HTTP exchange. It takes its time from trio and its randomness from a seed, so the same object serves real
sockets (`local_chain`) and clients in virtual time (`InMemoryTransport`). Forks and skipped slots are not modelled.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

import msgspec
import trio
from solders.pubkey import Pubkey

from ...protocol.units import base58
from ..client.policy import Level
from ..client.transaction import TransactionRefused
from ..client.transport import HttpResponse
from ..json_encoding.params import (
    HISTORY_UNAVAILABLE,
    INVALID_PARAMS,
    INVALID_REQUEST,
    KEY_EXCLUDED,
    Params,
    RpcFault,
    commitment_of,
)
from ..limits import RPC_BATCH_MAX
from ..local.chain import LocalChain, parse_submitted
from ..local.history import TransactionRecord
from ..server.http import answer
from ..server.methods import RpcMethods
from .behavior import EndpointBehavior
from .rate_limit import WINDOW_S, CallWindow
from .snapshots import FINALIZED_AFTER_SLOTS, SlotArchive, SlotSnapshot
from .version_1 import send_version_1

LAG_SLOTS_MAX = 4
RESTART_DOWN_S = 3.0
RESTART_REPLAYED_SLOTS = 47  # as observed on Agave 4.2.2
STATUS_CACHE_SLOTS = 300
IN_FLIGHT_MAX = 4_096
AIRDROP_SMALL_LAMPORTS = 10**9
AIRDROPS_PER_WINDOW = 2
_HISTORY_METHODS = ("getTransaction", "getSignaturesForAddress", "getBlock")
_UNLEVELED_METHODS = ("getSignatureStatuses", "getRecentPrioritizationFees", "cyx_info")
_CONTROL_METHODS = ("cyx_endpointStats", "cyx_restartEndpoint")


@dataclass(slots=True)
class EndpointStats:
    """Counts since the endpoint started, which `cyx_endpointStats` returns."""

    calls: Counter[str] = field(default_factory=Counter)
    rate_limited: int = 0
    peak_calls_in_window: int = 0
    lagging_answers: int = 0
    dropped_transactions: int = 0
    version_1_transactions: int = 0
    restarts: int = 0


class _Request(msgspec.Struct):
    method: str = ""
    id: Any = None


class PublicEndpoint:
    """Serves `cluster` with `behavior`. Creating it finalizes the cluster's current state and starts a new slot."""

    def __init__(self, cluster: LocalChain, behavior: EndpointBehavior, seed: int | str = 0) -> None:
        self.cluster = cluster
        self.behavior = behavior
        self.stats = EndpointStats()
        cluster.slot_ms = behavior.slot_ms or cluster.slot_ms
        self.archive = SlotArchive(cluster)
        self._restarted = trio.Event()
        self._random = Random(f"{seed}/endpoint")
        self._snapshot = SlotSnapshot(self.archive)
        self._methods = RpcMethods(cluster, self._snapshot, self._submit)
        self._windows: dict[str, CallWindow] = {}
        self._airdrop_windows: dict[str, CallWindow] = {}
        self._in_flight: deque[tuple[int, bytes]] = deque(maxlen=IN_FLIGHT_MAX)
        self._to_mention: list[TransactionRecord] = []
        self._down_until_slot = self._replay_behind = 0
        self._restart_slot = self._draw_restart_slot()
        cluster.observers.append(self)
        self.finalize()

    def finalize(self) -> None:
        """End the slot and make it finalized on every node, for state that was set up directly on the cluster."""
        slot = self.cluster.slot
        self.archive.forget_before(slot)
        self.archive.slots[slot].confirmed = self.archive.slots[slot].finalized = slot
        self.cluster.advance(self.cluster.unix_s)

    def restart(self, down_s: float = RESTART_DOWN_S, replayed_slots: int = RESTART_REPLAYED_SLOTS) -> None:
        """Answer nothing for `down_s`, then answer from `replayed_slots` back and catch up at twice the slot rate."""
        self.stats.restarts += 1
        self._down_until_slot = self.cluster.slot + self._slots_in(down_s)
        self._replay_behind = replayed_slots
        self.stats.dropped_transactions += len(self._in_flight)
        self._in_flight.clear()
        restart_event = self._restarted
        self._restarted = trio.Event()
        restart_event.set()

    @property
    def is_down(self) -> bool:
        """Whether the RPC node is restarting and so unavailable."""
        return self.cluster.slot < self._down_until_slot

    async def outage(self) -> None:
        """Return when the node is down, now or at its next restart."""
        if not self.is_down:
            await self._restarted.wait()

    async def post(self, address: str, body: bytes) -> HttpResponse:
        """Answer one HTTP request from the client at `address`."""
        await trio.sleep(self.behavior.latency / 2_000)
        reply = self._reply(address, body)
        if self.behavior.latency:
            await trio.sleep(self.behavior.latency / 2_000)
        return reply

    def call(self, method: str, params: Any) -> Any:
        """Execute one call on the node that the load balancer picks. Raises RpcFault."""
        if method in _CONTROL_METHODS:
            if method == "cyx_restartEndpoint":
                self.restart()
            return msgspec.to_builtins(self.stats)
        level = "processed" if method in _UNLEVELED_METHODS else commitment_of(method, params)
        self._check_served(method, Params(params), level)
        slots_behind = self._replay_behind
        if self.behavior.lag and self._random.random() < self.behavior.lag:
            slots_behind += self._random.randint(1, LAG_SLOTS_MAX)
        self._snapshot.move_to(self.cluster.slot - slots_behind, level)
        try:
            result = self._methods.call(method, params)
        finally:
            self.stats.lagging_answers += slots_behind > 0
            self.stats.calls[method if self._methods.serves(method) else "unknown"] += 1
        if method == "getSignatureStatuses" and not _searches_history(Params(params)):
            oldest = self._snapshot.slot - STATUS_CACHE_SLOTS
            result["value"] = [status if status and status["slot"] >= oldest else None for status in result["value"]]
        return result

    # ClusterObserver

    def before_transaction(self, writable: Sequence[Pubkey]) -> None:
        """Archive the accounts that the transaction may overwrite."""
        self.archive.save(writable)

    def after_transaction(self, record: TransactionRecord) -> None:
        """Randomly pick transactions whose accounts a version 1 transaction will mention in the next slot."""
        share = self.behavior.version_1
        from_faucet = record.addresses[0] == bytes(self.cluster.faucet.pubkey())
        if share and not from_faucet and self._random.random() < share:
            self._to_mention.append(record)

    def after_slot(self) -> None:
        """Advance the commitment levels, restart if that is due, and land the delayed transactions."""
        slot = confirmed = finalized = self.cluster.slot
        if self.behavior.commitment:
            previous = self.archive.slots[slot - 1]
            confirmed = max(previous.confirmed, slot - self._random.randint(1, 2))
            finalized = max(previous.finalized, slot - FINALIZED_AFTER_SLOTS)
        self.archive.add_slot(confirmed, finalized)
        if slot > self._down_until_slot:
            self._replay_behind = max(0, self._replay_behind - 1)
        if slot >= self._restart_slot:
            self.restart()
            self._restart_slot = self._draw_restart_slot()
        records = self._to_mention
        self._to_mention = []
        for record in records:
            with suppress(TransactionRefused):
                send_version_1(self.cluster, record.addresses)
                self.stats.version_1_transactions += 1
        for _ in range(len(self._in_flight)):
            due, raw = self._in_flight.popleft()
            if due > slot:
                self._in_flight.append((due, raw))
            else:
                self._land(raw)

    # internals

    def _reply(self, address: str, body: bytes) -> HttpResponse:
        requests = _requests(body)
        methods = [request.method[:64] for request in requests]
        if all(method in _CONTROL_METHODS for method in methods):
            return HttpResponse(200, answer(self.call, body))
        if self.is_down:
            return HttpResponse(503, b"Service Unavailable", {"content-type": "text/plain"})
        refusal, headers = self._admit(address, methods)
        if refusal is None:
            return HttpResponse(200, answer(self.call, body), headers)
        self.stats.rate_limited += 1
        error = {"jsonrpc": "2.0", "error": {"code": 429, "message": refusal}, "id": requests[0].id}
        return HttpResponse(429, msgspec.json.encode(error), {**headers, "retry-after": str(WINDOW_S)})

    def _admit(self, address: str, methods: list[str]) -> tuple[str | None, dict[str, str]]:
        """Apply the rate limits, and return the refusal message or None, and the rate limit headers."""
        refusal = None
        headers = {}
        limit = self.behavior.rate_limit
        now_s = trio.current_time()
        if limit:
            if address not in self._windows:
                self._windows[address] = CallWindow.public(limit)
            window = self._windows[address]
            refusal = window.admit(methods, now_s)
            headers = window.headers(methods[0])
            self.stats.peak_calls_in_window = max(self.stats.peak_calls_in_window, len(window))
        airdrops = [method for method in methods if method == "requestAirdrop"]
        if refusal is None and airdrops and self.behavior.small_airdrops:
            window = self._airdrop_windows.setdefault(address, CallWindow(AIRDROPS_PER_WINDOW, AIRDROPS_PER_WINDOW))
            if window.admit(airdrops, now_s) is not None:
                refusal = "You have reached your airdrop limit"
        return refusal, headers

    def _check_served(self, method: str, params: Params, level: Level) -> None:
        behavior = self.behavior
        if method in _HISTORY_METHODS and level == "processed" and behavior.commitment:
            raise RpcFault(INVALID_PARAMS, "Method does not support commitment below `confirmed`")
        needs_history = method in _HISTORY_METHODS or (method == "getSignatureStatuses" and _searches_history(params))
        if needs_history and behavior.no_history:
            raise RpcFault(HISTORY_UNAVAILABLE, "Transaction history is not available from this node")
        if method == "getProgramAccounts" and behavior.no_program_accounts:
            program = base58(params.address(0))
            text = f"{program} excluded from account secondary indexes; this RPC method unavailable for key"
            raise RpcFault(KEY_EXCLUDED, text)
        if method == "requestAirdrop" and behavior.small_airdrops and params.natural(1) > AIRDROP_SMALL_LAMPORTS:
            raise RpcFault(INVALID_REQUEST, "Invalid request: the faucet gives at most 1 SOL at a time")

    def _submit(self, raw: bytes, preflight: bool) -> str:
        """Run the preflight on the node's snapshot, then forward. As on Solana, the signature promises nothing."""
        signature = str(parse_submitted(raw).signatures[0])
        if preflight and isinstance(outcome := self._snapshot.simulate(raw), TransactionRefused):
            raise outcome
        if self.behavior.drops and self._random.random() < self.behavior.drops:
            self.stats.dropped_transactions += 1
        elif self.behavior.latency:
            self._in_flight.append((self.cluster.slot + self._random.randint(1, 2), raw))
        else:
            self._land(raw)
        return signature

    def _land(self, raw: bytes) -> None:
        with suppress(TransactionRefused):  # a leader discards what is expired, a duplicate or unable to pay its fee
            self.cluster.send(raw, preflight=False)

    def _draw_restart_slot(self) -> float:
        if not self.behavior.restarts:
            return math.inf
        return self.cluster.slot + self._slots_in(self.behavior.restarts * self._random.uniform(0.5, 1.5))

    def _slots_in(self, seconds: float) -> int:
        return math.ceil(1_000 * seconds / self.cluster.slot_ms)


def _searches_history(params: Params) -> bool:
    return bool(params.options(1).get("searchTransactionHistory"))


def _requests(body: bytes) -> list[_Request]:
    """Parse the calls of a request body for the rate limiter. An unreadable body counts as one call."""
    try:
        requests = msgspec.json.decode(body, type=_Request | list[_Request])
    except (ValueError, msgspec.DecodeError, RecursionError):
        requests = []
    return (requests[:RPC_BATCH_MAX] if isinstance(requests, list) else [requests]) or [_Request()]


@dataclass(frozen=True, slots=True)
class InMemoryTransport:
    """An `RpcTransport` without a socket. Clients with the same `address` share a rate limit."""

    endpoint: PublicEndpoint
    address: str = "127.0.0.1"

    async def post(self, body: bytes) -> HttpResponse:
        return await self.endpoint.post(self.address, body)
