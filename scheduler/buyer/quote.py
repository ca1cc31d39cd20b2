"""The prices at which a job request is auctioned. Unlike the job's terms, they change from contract to contract."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from msgspec import UNSET, UnsetType

from ...protocol.contract.pools import is_large
from ...protocol.early_stopping import Plateau
from ...protocol.hub import access_proof
from ...protocol.limits.shared import AMOUNT_MAX
from ...protocol.limits.trade import LARGE_POOL_MIN_MFLOP_PER_S, REFERENCE_MFLOP_PER_S
from ...protocol.messages.trade import Announce
from ...protocol.order import encode_order, order_hash
from ...protocol.units import JobId, MicroCyx, NodeId
from .jury import JuryChoice
from .log.account import Limits
from .request import JobRequest, in_mb


@dataclass(frozen=True, slots=True)
class Quote:
    """A request with its prices, in micro-CYX. 0 stands for what is not known yet."""

    request: JobRequest
    price_limit: MicroCyx  # the highest price of the next contract
    job_budget: int = 0  # The limit on all contracts' prices: the user's budget, or one from live prices.
    cost_left: int = 0  # What `max_cost` leaves for the next contract, or 0 for no limit.
    default_budget: bool = False  # True if the user set no budget.
    going_price: MicroCyx = MicroCyx(0)  # noqa: RUF009  # The median price of the live nodes.
    slowest_mflop_per_s: int = 0  # The throughput of the slowest live node that could win.
    jury: JuryChoice | None = None  # None if the request's minimum jury applies regardless of who is online.
    absent_nodes: frozenset[NodeId] = frozenset()  # The named nodes that were offline when the job was priced.

    @staticmethod
    def of(job: JobRequest | Quote) -> Quote:
        """Return a quote unchanged, or wrap a request in a quote that has no market prices yet."""
        return job if isinstance(job, Quote) else Quote(job, job.terms.budget)

    def with_terms(self, **changes: Any) -> Quote:
        return replace(self, request=self.request.with_terms(**changes))

    def with_jury(self, jury: JuryChoice | None) -> Quote:
        return self if jury is None else replace(self.with_terms(min_jury=jury.min_jury), jury=jury)

    @property
    def has_decided_jury(self) -> bool:
        return self.jury is not None and self.jury.is_decided

    @property
    def awaits_juror(self) -> bool:
        """Whether the job is not offered yet, because its jury needs a juror that is briefly away."""
        return self.jury is not None and self.jury.awaits_return

    @property
    def limits(self) -> Limits:
        return Limits(self.job_budget or self.price_limit, self.request.terms.max_cost)

    @property
    def fee(self) -> MicroCyx:
        """One juror's fee for one claim, at the going price."""
        return self.request.fee(self.going_price)

    @property
    def cost_limit(self) -> int:
        """The most that the next contract may cost: the highest price, with the fees of a slow worker's instalments."""
        request = self.request
        terms = self.request.terms
        default_throughput = LARGE_POOL_MIN_MFLOP_PER_S if is_large(request.pool) else REFERENCE_MFLOP_PER_S
        slow_ms = 2 * request.held_ms(self.slowest_mflop_per_s or default_throughput, terms.device)
        cost = request.cost_of(self.price_limit, request.billed_size.instalments(slow_ms, 0, terms.instalment_s))
        return min(cost, self.cost_left or AMOUNT_MAX)

    def announce(self, number: int, job: JobId, judging_slots: int) -> Announce:
        """Return the announce for the next contract. The auction fills in the repetition, timestamp and addresses."""
        request = self.request
        order = request.order
        size = request.size
        terms = request.terms
        return Announce(
            number=number,
            repetition=0,
            sent_at_ms=0,
            kind=request.kind,
            pool=request.pool,
            spec_hash=order_hash(encode_order(order)),
            units=request.units,
            work_mflop=size.work_mflop,
            data_mb=in_mb(request.data_bytes),
            state_mb=in_mb(size.state_bytes),
            judged_mb=in_mb(size.judged_bytes),
            memory_mb=request.memory_mb,
            region=terms.region,
            device=terms.device,
            price_limit=self.price_limit,
            cost_limit=self.cost_limit,
            juror_memory_mb=request.juror_memory_mb,
            min_jury=terms.min_jury,
            instalment_s=terms.instalment_s,
            judging_slots=judging_slots,
            worth_micro_per_s=terms.worth_micro_per_s,
            addresses=(),
            tokens=request.tokens,
            host_launches=size.host_launches,
            hub_mb=in_mb(order.public_hub_bytes),
            gpus=getattr(order, "gpus", UNSET),
            access=access_proof(request.access_key, job) if order.gated_files else UNSET,
            saved_mb=in_mb(request.saved_bytes) or UNSET,
        )

    def remaining_after(
        self,
        leaf: int,
        state: str,
        blob: bytes | memoryview,
        reference: int | UnsetType = UNSET,
        plateau: Plateau | UnsetType = UNSET,
    ) -> Quote:
        """Return the quote for the work after `leaf`, with prices scaled to the remaining units."""
        rest = self.request.remaining_after(leaf, state, blob, reference, plateau)
        units = self.request.units
        limit, price = (MicroCyx(amount * rest.units // units) for amount in (self.price_limit, self.going_price))
        return replace(self, request=rest, price_limit=limit, going_price=price)
