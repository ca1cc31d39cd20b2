"""What nodes of release 0.4.0 understand: chats of plain text, within lower limits (docs/guides/upgrading.md)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import UNSET
from msgspec.structs import replace

from .errors import LocalError, PromptError
from .inference import InferTask, Turn
from .tool_text import task_with_text_tools

PLAIN_CONTEXT_MAX = 65_536
PLAIN_PREDICT_MAX = 4_096
PLAIN_TURNS_MAX = 512
PLAIN_TEXT_MAX_BYTES = 64 * 1024  # one prompt, turn or reply
PLAIN_DIALOGUE_MAX_BYTES = 192 * 1024
UPDATE_FIX = "ask the node's owner to update cyxnode, or use another node"


def is_plain_release(version: str) -> bool:
    """Return whether a node of this release understands only plain chats."""
    return version.startswith("0.4.")


def plain_task(task: InferTask, check_schema: Callable[[str], object] | None = None) -> InferTask:
    """Convert a task for a node of release 0.4.0. Raises LocalError if it has images or is too long.

    Tools become text, earlier reasoning and the date are left out, and the output limit is lowered to that release's.
    """
    if task.images:
        raise LocalError("has images, which a node of release 0.4.0 cannot read", field="prompt", fix=UPDATE_FIX)
    task = task_with_text_tools(task, check_schema)
    task = replace(
        task,
        turns=tuple(Turn(turn.role, turn.text) for turn in task.turns),
        num_predict=min(task.num_predict, PLAIN_PREDICT_MAX),
        penalties=task.penalties and replace(task.penalties, window=min(task.penalties.window, PLAIN_CONTEXT_MAX)),
        tools=UNSET,
        tool_choice=UNSET,
        single_call=UNSET,
        date=UNSET,
    )
    prompt_sizes = [len(prompt.encode()) for prompt in task.prompts]
    sizes = [len(text.encode()) for text in task.shared_texts().values()]
    sizes += prompt_sizes if task.dimensions else [max(prompt_sizes)]
    if max(sizes) > PLAIN_TEXT_MAX_BYTES or sum(sizes) > PLAIN_DIALOGUE_MAX_BYTES or len(task.turns) > PLAIN_TURNS_MAX:
        raise PromptError("is too long for a node of release 0.4.0", field="prompt", fix=UPDATE_FIX, is_too_long=True)
    return task


def inline_reasoning(reasoning: str, text: str, is_reasoning: bool) -> tuple[str, bool]:
    """Return a chunk as one text with its reasoning between tags, and whether the model is still reasoning."""
    if reasoning and not is_reasoning:
        reasoning = f"<think>\n{reasoning}"
        is_reasoning = True
    if text and is_reasoning:
        return f"{reasoning}\n</think>\n\n{text}", False
    return reasoning + text, is_reasoning
