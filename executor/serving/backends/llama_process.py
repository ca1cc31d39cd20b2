"""The process that holds one GGUF file for a node: llama.cpp, behind the walls of every worker, for as long as the node
wants it. It reads prompts of strangers, and a file that somebody made.

It says Ready once the file is loaded, and again after each Stop: then it has let go of its task, and takes another. It
writes and judges with the same sampling as every engine that gives logits. The chat template is the model's own.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ....protocol.errors import CyxError, ExecutionFailed
from ....protocol.inference import InferTask
from ...text.engine import QUANTISED
from ...text.vectors import TextEmbedder, check_vector, embed
from ...text.writing import TextGenerator, check, generate
from ...worker import landlock, seccomp
from ...worker.sandbox import allow_mapped, limit_self, limit_threads
from ...worker.service import Service
from ...worker.wire import Alive, CheckGeneration, Generate, GenerationDone, LoadModel, Ready, StopTraining
from .llama_library import ANSWER_BATCH, PROMPT_BATCH, THREADS, LoadedFile, open_library

_SECONDS_MAX = 2.0**31  # of CPU time: it serves for months


class LlamaEngine:
    """A loaded GGUF file, as those who write and judge see it."""

    tolerance = QUANTISED
    repeats = True

    def __init__(self, file: LoadedFile, context: int) -> None:
        self._file = file
        self.context = context
        self.vocabulary = file.vocabulary
        self.spell = file.spell
        self.ends = file.ends
        self.dimensions = file.dimensions
        self.tokens_of = file.tokenize
        self.vector = file.vector
        self._salt = ""
        self._begins = False

    def encode(self, task: InferTask, index: int) -> tuple[int, ...]:
        """In the model's own chat template, unless the text is plain."""
        framed = task.prompts[index] if task.plain else self._file.framed(task.dialogue(index))
        if task.thinking is False and not task.plain and (skipped := self._file.skipped_thoughts()):
            framed = framed.removesuffix(skipped).removesuffix("<think>\n") + skipped  # a template may begin them
        return self._file.tokenize(framed + task.begun)

    def serve(self, salt: str) -> None:
        """A task comes, which may find what was read for others with the same salt."""
        if not salt or salt != self._salt:
            self._file.begin()
        self._salt = salt

    def begin(self) -> None:
        """Forget the text before, but for what the next one begins with, too: all that was said in a dialogue."""
        self._begins = True

    def advance(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        """Read on; what follows the last token."""
        if self._begins:
            tokens = tokens[self._file.begin(tokens if self._salt else ()) :]
            self._begins = False
        (logits,) = self._file.read(tokens, size=PROMPT_BATCH, first=len(tokens) - 1)
        row: NDArray[np.float32] = logits[0]
        return row

    def choices(self, prompt: Sequence[int], answer: Sequence[int]) -> Iterator[NDArray[np.float32]]:
        """The prompt as `advance` reads it, then the answer in small parts."""
        self._file.begin()
        yield self.advance(prompt)[None]
        yield from self._file.read(answer[:-1], size=ANSWER_BATCH, first=0)


class _Left(BaseException):
    """Nobody waits for the answer any more."""


class LlamaProcess(Service):
    """One file, and one task after another."""

    def start(self, path: str, context: int) -> None:
        """Load the file, once nothing but it and libraries can be reached."""
        keeps = landlock.restrict_to_libraries(path)
        try:
            if landlock.version() and not keeps:
                raise ExecutionFailed("the model process cannot drop its access to the user's files (Landlock)")
            self.listen()
            import xllamacpp

            library = open_library(xllamacpp.xllamacpp.__file__)
            limit_threads()
            confined = seccomp.confine()
            self._engine = LlamaEngine(LoadedFile(library, path, context, THREADS, self._poll_commands), context)
        except CyxError as error:
            self._exit_with_error(error)
        self._ready = Ready({}, "cpu", "yes" if confined else "no", "yes" if keeps else "no", forks=False)
        self._send(self._ready)

    def _poll_commands(self) -> None:
        """Also before each computation of the model, which may take seconds."""
        if not self._commands.empty():
            raise _Left
        self._heartbeat()

    def _do(self, command: Any) -> None:
        # a Stop comes next
        with suppress(_Left):
            super()._do(command)

    def _handle(self, command: Any) -> object:
        match command:
            case LoadModel(task=task):
                self._engine.serve(task.salt)
                if self._engine.dimensions:
                    reader = TextEmbedder(self._engine, task)
                    self._generate, self._check = partial(embed, reader), partial(check_vector, reader)
                else:
                    author = TextGenerator(self._engine, task)
                    self._generate, self._check = partial(generate, author), partial(check, author)
                return Alive()
            case Generate():
                return GenerationDone(self._drive(self._generate()))
            case CheckGeneration(claimed):
                return self._drive(self._check(claimed))
            case StopTraining():
                return self._ready
        raise ExecutionFailed(f"the model process does not support {type(command).__name__}")


def main(path: str, context: str, memory_bytes: str) -> None:
    """Entry point."""
    # somebody waits for each word
    limit_self(memory_bytes=int(memory_bytes), seconds=_SECONDS_MAX, niceness=0)
    allow_mapped(0)
    process = LlamaProcess()
    process.redirect_stdout()
    try:
        process.start(path, int(context))
        process.serve()
    except BrokenPipeError:
        os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
