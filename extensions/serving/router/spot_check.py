"""Has other workers verify a sample of a gateway's responses, which no jury checks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import structlog
import trio

from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask
from ....protocol.units import MicroCyx, NodeId, base58
from ..conversations.usage import MeteredResponse
from .connector import Connector
from .limits import CONNECTION_WAIT_S
from .providers import ModelProviders, tokens_per_s

log = structlog.get_logger()


async def spot_check(
    connector: Connector,
    charge: Callable[[MicroCyx], None],
    providers: ModelProviders,
    worker: NodeId,
    task: InferTask,
    answer: MeteredResponse,
) -> None:
    """Have a second worker verify that the model produced a response.

    If it disagrees, a third worker decides, and the outvoted worker is excluded. `charge` gets the cost.
    """
    try:
        reply = answer.reply()
    except LocalError:  # the response was stopped early, or has no token ids
        return
    pool = connector.pool_of(providers)
    verdicts = dict[NodeId, str]()
    verifiers = providers.verifiers_of(worker, answer.prompt_tokens + answer.generated_tokens)
    replay_s = answer.generated_tokens / min(map(tokens_per_s, providers.nodes.values()))
    with trio.move_on_after(CONNECTION_WAIT_S + 2 * replay_s):
        while len(verdicts) < 2:
            if not (candidates := verifiers.difference(verdicts)):
                return
            connection = pool.take(task, replace(providers.sellers, but=pool.workers(providers.sellers) - candidates))
            if connection is None and not verdicts:
                return  # only a disputed response justifies buying a contract
            if connection is None:
                connector.buy(pool, connector.request_for(providers, task))
                await pool.changed.wait()
                continue
            connection.charge = charge
            try:
                objection = await connection.conversation.judge(task, reply)
                verdicts[connection.worker] = objection
            except CyxError as error:
                log.info("not scored", job=base58(connection.conversation.contract.job), cause=str(error))
                # A worker that cannot verify this response can still generate others.
                return connection.release() if isinstance(error, LocalError) else connection.close()
            except BaseException:
                connection.close()
                raise
            connection.release()
            if not objection and len(verdicts) == 1:
                return
        first, second = verdicts
        outvoted = worker if verdicts[second] else first
        log.warning("worker left: it serves another model", worker=base58(outvoted), cause=verdicts[first])
        connector.failures.exclude(outvoted)
        pool.drop_worker(outvoted)
