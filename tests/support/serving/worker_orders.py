"""Orders for the tests of real worker processes."""

from msgspec.structs import replace

from cyxnode.executor.sandbox.runner import ProcessRunner
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order, WorkDone
from support.processes.worker_processes import ignore
from support.training.training_orders import make_order, posted


def long_order() -> Order:
    """Minutes of work, unless it is interrupted."""
    return posted(epochs=10_000)


def altered(**blobs: bytes) -> Order:
    """An order with other blobs than it was made with."""
    order, own = make_order()
    changed = {name: cid_of(blob) for name, blob in blobs.items()}
    return Order(encode_order(replace(order, **changed)), own | {cid_of(blob): blob for blob in blobs.values()})


async def worked(runner: ProcessRunner, order: Order) -> WorkDone:
    async with runner.work(order) as session:
        return await session.work(ignore)
