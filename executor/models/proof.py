"""The proof that a model works: it writes a few tokens, and stands by them as verifiers would have it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import trio

from ...protocol.errors import ExecutionFailed
from ...protocol.inference import LOCAL_KINDS, Generated, InferTask, ModelKind, TokensGenerated
from ..limits import MODEL_TRY_TOKENS
from .sources import ModelHandle

_TASK = InferTask(prompts=("Hi",), num_predict=MODEL_TRY_TOKENS)


async def prove(
    loaded: ModelHandle, kind: ModelKind, dimensions: int, say: Callable[[str], None] = lambda text: None
) -> Generated:
    """What the model says, piece by piece to `say`, too. One with `dimensions` makes a vector of as many words.

    Raises ExecutionFailed when it does not stand by its own answer, and what sessions raise.
    """

    async def emit(event: TokensGenerated) -> None:
        say(f"an embedding of {len(event.vector) // 4} dimensions" if event.vector else event.text)
        await trio.lowlevel.checkpoint()

    task = msgspec.structs.replace(_TASK, dimensions=dimensions)
    if dimensions:
        task = msgspec.structs.replace(task, prompts=(" ".join(["Hi"] * MODEL_TRY_TOKENS),), cut=True)
    async with loaded.session(task) as session:
        (answer,) = await session.generate(emit)
        if answer.tokens or kind in (*LOCAL_KINDS, "ollama"):  # other servers cannot verify text without its tokens
            verdict = await session.check(answer)
            if not verdict.ok:
                reason = f"the model's own response fails verification, so jurors would reject it too: {verdict.reason}"
                raise ExecutionFailed(reason)
    return answer
