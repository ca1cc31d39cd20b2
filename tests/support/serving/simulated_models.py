"""Simulates verifiable inference in virtual time, without torch.

Each token is a word chosen by a hash of the model, prompt, sampling parameters and preceding tokens, so a forged,
missing or added token is detected as with a real model. Logits come from the same hash. Only the model's manifest is
read.
"""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from hashlib import blake2b

import trio
from msgspec import UNSET, UnsetType

from cyxnode.executor.data.tokens import encode_prompt
from cyxnode.executor.device.class_digest import class_digest
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.inference import Generated, InferenceCheck, InferTask, StopReason, TokenLogprobs, TokensGenerated
from cyxnode.protocol.language_model import (
    EXCESS_MAX_PPM,
    ModelFiles,
    ModelManifest,
    check_manifest,
    check_task,
    model_id,
)
from cyxnode.protocol.limits.compute import MODELS_OFFERED_MAX
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.stop_sequences import StopFilter

_WORDS = ("boat", "lamp", "night", "harbour", "sack", "chest", "price", "captain", "water", "winner", "jar", "lot")
_END = len(_WORDS)
_END_ODDS = 32  # One in this many tokens ends the response, but never the first.
VECTORS = "vectors"  # the embedding model's name
DIMENSIONS = 8


def dimensions_of(manifest: ModelManifest) -> int:
    return DIMENSIONS if manifest.name == VECTORS else 0


class SimulatedInferenceSession:
    """One task. `seconds_per_token` of virtual time pass for each generated token, a twentieth for a checked one."""

    def __init__(self, model: ModelFiles, task: InferTask, seconds_per_token: float) -> None:
        check_manifest(model.manifest)
        check_task(task)
        if task.dimensions != dimensions_of(model.manifest):
            raise LocalError("is asked of another kind of model", field="task.dimensions", fix="ask another one")
        self._task = task
        self._pace = seconds_per_token
        self._context = model.manifest.context_length
        for index in range(0 if task.dimensions else len(task.prompts)):
            if self._prompt_tokens(index) >= self._context:
                raise LocalError("leaves no room for an answer", field=f"task.prompts[{index}]", fix="say less")
        # Defaults are left out, so that adding a field changes no response.
        plain = InferTask(prompts=task.prompts, logprobs=task.logprobs)
        names = set(task.__struct_fields__) - {"salt", "date", "stop"}
        settings = [getattr(task, name) for name in sorted(names) if getattr(task, name) != getattr(plain, name)]
        self._key = blake2b(model.manifest.digest + repr((task.prompts, settings)).encode(), digest_size=32).digest()

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Answer every prompt, one event a token; or make a vector of each."""
        if self._task.dimensions:
            return tuple([await self._embed(index, emit) for index in range(len(self._task.prompts))])
        answers = []
        for index in range(len(self._task.prompts)):
            tokens: list[int] = []
            started = trio.current_time()
            stop_filter = StopFilter(self._task)
            while self._stop_reason(index, tokens) is None:
                await trio.sleep(self._pace)
                tokens.append(self._next(index, tokens))
                stop = self._stop_reason(index, tokens)
                size = self._prompt_tokens(index)
                last = stop is not None
                text = stop_filter.feed(_text(tokens[-1:]), last=last)
                odds = self._odds(tokens[-1])
                event = TokensGenerated(
                    index,
                    len(tokens) - 1,
                    (tokens[-1],),
                    text,
                    last,
                    size,
                    stop,
                    logprobs=odds,
                    stop_sequence=stop_filter.match,
                )
                await emit(event)
            elapsed_ms = round(1000 * (trio.current_time() - started))
            answers.append(self._claim(index, tokens, elapsed_ms))
        return tuple(answers)

    def _odds(self, token: int) -> tuple[TokenLogprobs, ...]:
        """Return log-probabilities that give the chosen token nearly all the probability."""
        if self._task.logprobs is None:
            return ()
        others = [one for one in range(_END + 1) if one != token][: max(0, self._task.logprobs - 1)]
        likeliest = [(token, 0), *((one, -9 * MICRO) for one in others)][: self._task.logprobs]
        return (tuple((_text([one]).encode(), micro) for one, micro in [(token, 0), *likeliest]),)

    async def _embed(self, index: int, emit: Callable[[TokensGenerated], Awaitable[None]]) -> Generated:
        size = len(self._task.prompts[index].encode())
        if size > self._context and not self._task.cut:
            message = f"has {size} tokens, and the context of the model is {self._context}"
            raise LocalError(message, field=f"task.prompts[{index}]", fix=f"at most {self._context}")
        stop: StopReason = "end" if size <= self._context else "context"
        read = min(size, self._context)
        await trio.sleep(self._pace * read / 20)
        digest = blake2b(self._task.prompts[index][:read].encode(), digest_size=DIMENSIONS).digest()
        vector = struct.pack(f"<{DIMENSIONS}f", *(byte / 256 for byte in digest))
        await emit(TokensGenerated(index, 0, (), "", True, read, stop, vector))
        return Generated(index, "", (), read, 0, stop, 0, b"", vector)

    async def check(self, generated: Generated) -> InferenceCheck:
        """Judge a claim token by token, each after the claimed ones before it."""
        await trio.sleep(self._pace * len(generated.tokens) / 20)
        index = generated.prompt_index
        tokens = list(generated.tokens)
        if not 0 <= index < len(self._task.prompts):
            return InferenceCheck(False, 0, f"prompt_index: there is no prompt {index}", b"", EXCESS_MAX_PPM)
        if not all(0 <= token <= _END for token in tokens):
            return InferenceCheck(False, 0, f"tokens: one is above {_END}", b"", EXCESS_MAX_PPM)
        wrong = [place for place, token in enumerate(tokens) if token != self._next(index, tokens[:place])]
        trace = self._trace(index, tokens)
        if wrong:
            exact_ppm = MICRO * (len(tokens) - len(wrong)) // len(tokens)
            reason = f"tokens[{wrong[0]}]: {tokens[wrong[0]]} lies 5 logits below the best token"
            return InferenceCheck(False, exact_ppm, reason, trace, EXCESS_MAX_PPM)
        if not tokens or self._stop_reason(index, tokens) is None:
            return InferenceCheck(False, 0, "stop_reason: the answer is not finished", b"", EXCESS_MAX_PPM)
        if any(self._stop_reason(index, tokens[:place]) for place in range(1, len(tokens))):
            return InferenceCheck(False, 0, "tokens: go on after the end", b"", EXCESS_MAX_PPM)
        claimed = replace(generated, trace=generated.trace or trace)
        if claimed != self._claim(index, tokens, generated.compute_ms):
            return InferenceCheck(False, 0, "counts, text and trace do not fit the tokens", b"", EXCESS_MAX_PPM)
        return InferenceCheck(True, MICRO, "", trace)

    def _claim(self, index: int, tokens: Sequence[int], elapsed_ms: int) -> Generated:
        stop = self._stop_reason(index, tokens)
        assert stop is not None
        trace = self._trace(index, tokens)
        size = self._prompt_tokens(index)
        return Generated(
            index,
            StopFilter(self._task).feed(_text(tokens), last=True),
            tuple(tokens),
            size,
            len(tokens),
            stop,
            elapsed_ms,
            trace,
        )

    def _prompt_tokens(self, index: int) -> int:
        return len(encode_prompt(self._task, index))

    def _stop_reason(self, index: int, tokens: Sequence[int]) -> StopReason | None:
        stop_filter = StopFilter(self._task)
        stop_filter.feed(_text(tokens))
        if stop_filter.match:
            return "stop_sequence"
        if tokens and tokens[-1] == _END:
            return "end"
        if len(tokens) == self._task.num_predict:
            return "length"
        return "context" if self._prompt_tokens(index) + len(tokens) >= self._context else None

    def _next(self, index: int, tokens: Sequence[int]) -> int:
        digest = self._hash(index, tokens)
        return _END if tokens and digest[0] % _END_ODDS == 0 else digest[1] % len(_WORDS)

    def _trace(self, index: int, tokens: Sequence[int]) -> bytes:
        logits = (self._hash(index, tokens[: place + 1], b"logit")[0] / 16 for place in range(len(tokens)))
        return struct.pack(f"<{len(tokens)}f", *logits)

    def _hash(self, index: int, tokens: Sequence[int], part: bytes = b"") -> bytes:
        message = part + struct.pack("<I", index) + bytes(tokens)
        return blake2b(message, key=self._key, digest_size=8).digest()


def _text(tokens: Sequence[int]) -> str:
    return "".join(f" {_WORDS[token]}" if token != _END else "" for token in tokens)


class SimulatedInference:
    """Makes sessions that cost virtual time only."""

    def __init__(self, class_name: str = "simulated", *, seconds_per_token: float = 0.05) -> None:
        self._described = {"simulated": class_name}
        self._pace = seconds_per_token

    @property
    def execution_class(self) -> bytes:
        """Digest of the description: backends with one `class_name` are of one class."""
        return class_digest(self._described)

    @property
    def description(self) -> dict[str, str]:
        """What the class covers, `device`, and `sandbox`: nothing foreign is ever executed here."""
        return {**self._described, "device": "cpu", "sandbox": "none"}

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[SimulatedInferenceSession]:
        """A session for any model."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[SimulatedInferenceSession]:
        yield SimulatedInferenceSession(model, task, self._pace)


class SimulatedModels:
    """Serves models on a SimulatedInference. All are loaded, and take `seconds_per_token` for each token."""

    def __init__(
        self,
        models: Sequence[tuple[ModelManifest, int]],
        *,
        seconds_per_token: float = 0.02,
        class_name: str = "sim",
        engine: str | UnsetType = UNSET,
    ) -> None:
        """`models`: manifest, and micro-CYX for 1,000 tokens. Raises LocalError for a
        manifest that is none, two of one model, or more than MODELS_OFFERED_MAX."""
        self._backend = SimulatedInference(class_name, seconds_per_token=seconds_per_token)
        self._engine = engine
        self._speed_micro = round(MICRO / seconds_per_token) if seconds_per_token else 0
        self._models: dict[bytes, tuple[ModelManifest, int]] = {}
        for one in models:
            check_manifest(one[0])
            if self._models.setdefault(model_id(one[0]), one) is not one:
                raise LocalError(f"{one[0].name} is there twice", field="models", fix="leave one out")
        if len(self._models) > MODELS_OFFERED_MAX:
            raise LocalError(f"are {len(self._models)}", field="models", fix=f"at most {MODELS_OFFERED_MAX}")

    @property
    def execution_class(self) -> bytes:
        """Return the backend's hardware fingerprint, which each offer carries."""
        return self._backend.execution_class

    def offers(self) -> tuple[ModelOffer, ...]:
        """Return all offers, sorted by name."""
        offers = (self._offer(model, *rest) for model, rest in self._models.items())
        return tuple(sorted(offers, key=lambda offer: (offer.name, offer.model)))

    def _offer(self, model: bytes, manifest: ModelManifest, price: int) -> ModelOffer:
        return ModelOffer(
            name=manifest.name,
            kind=manifest.kind,
            model=model,
            backend=self._backend.execution_class,
            quantisation=manifest.quantisation,
            context_length=manifest.context_length,
            price=price,
            tokens_per_s_micro=self._speed_micro,
            warm=True,
            engine=self._engine,
            dimensions=dimensions_of(manifest),
            at_once=4 if manifest.kind == "server" else 1,
        )

    def prepare(self, model: bytes) -> None:
        """Nothing has to be loaded."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[SimulatedInferenceSession]:
        """A session. Entering raises ExecutionFailed when the model is not served."""
        found = self._models.get(model)
        if found is None:
            raise ExecutionFailed(f"the model {model.hex()[:16]} is not served here")
        async with self._backend.inference_session(ModelFiles(found[0]), task) as session:
            yield session
