"""A model's self-test: it generates a few tokens, and verifies them as a juror would."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import trio

from ....executor.limits import MODEL_TEST_TOKENS
from ....protocol.errors import ExecutionFailed
from ....protocol.inference import LOCAL_KINDS, Generated, InferTask, ModelKind, TokensGenerated
from .sources import ModelHandle, SelfTested

_TASK = InferTask(prompts=("Hi",), num_predict=MODEL_TEST_TOKENS)


async def run_self_test(
    loaded: ModelHandle, kind: ModelKind, dimensions: int, on_text: Callable[[str], None] = lambda text: None
) -> Generated:
    """Run the self-test and return the response, streaming its text to `on_text`.

    A model with `dimensions` embeds a short text instead. Raises ExecutionFailed if the model rejects its own response,
    or any error of the session.
    """

    async def emit(event: TokensGenerated) -> None:
        on_text(f"an embedding of {len(event.vector) // 4} dimensions" if event.vector else event.text)
        await trio.lowlevel.checkpoint()

    task = msgspec.structs.replace(_TASK, dimensions=dimensions)
    if dimensions:
        task = msgspec.structs.replace(task, prompts=(" ".join(["Hi"] * MODEL_TEST_TOKENS),), cut=True)
    async with loaded.session(task) as session:
        (answer,) = await session.generate(emit)
        if isinstance(loaded, SelfTested) and not loaded.verifiable:
            return answer
        if answer.tokens or kind in (*LOCAL_KINDS, "ollama"):  # other servers cannot verify text without its tokens
            verdict = await session.check(answer)
            if not verdict.ok:
                reason = f"the model's own response fails verification, so jurors would reject it too: {verdict.reason}"
                raise ExecutionFailed(reason)
    return answer
