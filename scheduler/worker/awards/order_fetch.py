"""Downloads an awarded order with the buyer's data, and checks it against its announcement."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

import trio

from ....protocol.errors import Refusal, RemoteError, TransientError
from ....protocol.evidence.ranking import MB, AwardAudit, fetch_ms, min_upload_bytes_per_s, slow_upload_ms
from ....protocol.hub import access_proof
from ....protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ....protocol.limits.trade import QUEUED_UPLOAD_MIN_BYTES_PER_S
from ....protocol.messages.trade import Reason
from ....protocol.order import AnyOrder, ClaimedOrder, decode_order
from ....protocol.ports.compute import Order
from ...contract.instalments import pool_of_order
from ...data.hub import stored_access_key
from ...data.service import DataService, ask_awarded_order, gather_order
from ...data.source import FetchCause, NotFetched, buyer_source
from ...wire.party import Party
from ..bidding.quoting import Unfit
from .awarded_job import AwardedJob
from .evictions import check_not_evicted

NO_DATA = "the worker could not download your data"
CheckOrder = Callable[[AnyOrder], Awaitable[None]]
"""Checks an order before its data is downloaded."""


async def fetch_order(party: Party, data: DataService, job: AwardedJob, check_order: CheckOrder | None = None) -> Order:
    """Download and validate an awarded order with its blobs, within the time limit and the announced size.

    A queued job holds no slot, so it has no time limit. Hub files are left for later. Raises Unfit.
    """
    award = job.award
    announce = award.announce
    sources = (award.requester,)
    timeout_s = (fetch_ms(announce, award.bid) + slow_upload_ms(announce)) / 1_000
    min_bytes_per_s = QUEUED_UPLOAD_MIN_BYTES_PER_S if job.is_queued else min_upload_bytes_per_s(announce, award.bid)
    party.wire.transport.learn(award.requester, announce.addresses)
    context_token = buyer_source.set((award.requester, min_bytes_per_s))
    with trio.move_on_after(math.inf if job.is_queued else timeout_s):
        try:
            answer = await ask_awarded_order(party.wire, award.job, announce.spec_hash, award.requester, award.raw)
            encoded = answer.order
            order = decode_order(encoded)
            if order.kind != announce.kind:
                raise RemoteError(f"the order is not of kind {announce.kind}, which was announced")
            if isinstance(order, ClaimedOrder) and order.units != announce.units:
                raise RemoteError(f"the order has {order.units} units, but {announce.units} were announced")
            if order.ranks != announce.ranks:
                raise RemoteError(f"the order is for {order.ranks} GPUs, and {announce.ranks} were announced")
            if pool_of_order(order, announce.work_mflop) != announce.pool:
                raise RemoteError(
                    "the order belongs to a different pool than was announced: other jurors must verify it"
                )
            max_hub_mb = HUB_BYTES_PER_MEMORY_BYTE * announce.memory_mb
            if -(-order.public_hub_bytes // MB) != announce.hub_mb or announce.hub_mb > max_hub_mb:
                raise RemoteError(
                    f"the order references {order.hub_bytes} bytes on a hub, which differs from the announcement"
                )
            if bool(order.gated_files) != bool(announce.access):
                raise RemoteError("the order and its announcement disagree on whether the weights are gated")
            check_not_evicted(party, award.requester, encoded)
            if check_order is not None:
                await check_order(order)
            job.set_order(encoded)
            if answer.blobs:
                await data.of_buyer(award.requester).store_attached(answer.blobs, order.blobs)
            return await gather_order(
                data.of_buyer(award.requester),
                award.job,
                encoded,
                sources,
                max_total_bytes=announce.data_mb * MB,
                with_hub_files=False,
            )
        except (Refusal, TransientError) as error:
            # A cancellation, a crash or a broken connection is not cheating.
            raise Unfit(Reason.NO_DATA, f"{NO_DATA}: {_describe_download_error(error)}") from None
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        finally:
            buyer_source.reset(context_token)
    raise Unfit(
        Reason.NO_DATA, f"{NO_DATA}: your upload of {announce.data_mb - announce.hub_mb} MB took over {timeout_s:.0f} s"
    )


async def check_access(data: DataService, award: AwardAudit, encoded_order: bytes) -> None:
    """Raise Unfit unless the buyer has proved its access to the order's gated weights, which must be stored."""
    proof = award.announce.access
    if proof and proof != access_proof(await stored_access_key(decode_order(encoded_order), data.store), award.job):
        raise Unfit(Reason.ORDER, "the buyer has not proved that it has access to the gated weights", blamed=True)


def _describe_download_error(error: Exception) -> str:
    """Explain to the buyer why the download from its machine failed."""
    if not isinstance(error, NotFetched) or not error.failures:
        return str(error)
    cause, detail = next(iter(error.failures.values()))
    if cause is FetchCause.SLOW:
        return f"your upload is {detail}"
    if cause is FetchCause.UNREACHABLE:
        return detail
    return f"your machine {cause.value}{f' ({detail})' if detail else ''}"
