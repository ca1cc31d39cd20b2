"""Sampling parameters as clients write them: OpenAI's fields, and what most other servers have beside them."""

from __future__ import annotations

import secrets
from typing import Annotated, TypedDict

import msgspec
from msgspec import Meta

from ...protocol.errors import LocalError
from ...protocol.inference import Penalties
from ...protocol.limits.compute import (
    CONTEXT_MAX,
    PENALTY_MICRO_MAX,
    REPETITION_MICRO_MAX,
    TEMPERATURE_MICRO_MAX,
    TOP_K_MAX,
)
from ...protocol.limits.shared import MICRO

TEMPERATURE, TOP_K = 0.7, 40  # unless the asker says otherwise
Temperature = Annotated[float, Meta(ge=0, le=TEMPERATURE_MICRO_MAX / MICRO)]
Share = Annotated[float, Meta(ge=0, le=1)]
Penalty = Annotated[float, Meta(ge=-PENALTY_MICRO_MAX / MICRO, le=PENALTY_MICRO_MAX / MICRO)]
Repetition = Annotated[float, Meta(ge=MICRO / REPETITION_MICRO_MAX, le=REPETITION_MICRO_MAX / MICRO)]


class SamplingOptions(TypedDict):
    """The same as fields of a task."""

    temperature_micro: int
    top_k: int
    top_p_ppm: int
    min_p_ppm: int
    penalties: Penalties | None
    seed: int


class SamplingFields(msgspec.Struct, kw_only=True):
    """Part of a request. `repeat_penalty` and `repetition_penalty` are one thing with two names."""

    temperature: Temperature | None = None
    top_p: Share | None = None
    top_k: int | None = None
    min_p: Share = 0
    seed: int | None = None
    frequency_penalty: Penalty = 0
    presence_penalty: Penalty = 0
    repeat_penalty: Repetition = 1
    repetition_penalty: Repetition = 1
    repeat_last_n: int = -1  # tokens that count for the repetition; -1: all, 0: none

    @property
    def sampling(self) -> SamplingOptions:
        """Without a seed, or with -1 as Ollama and llama.cpp write that, every answer differs. Raises LocalError."""
        temperature = TEMPERATURE if self.temperature is None else self.temperature
        seed = self.seed
        top_k = TOP_K if self.top_k is None else self.top_k
        if top_k > TOP_K_MAX and temperature:
            raise LocalError(f"is {top_k}", field="top_k", fix=f"at most {TOP_K_MAX}")
        if seed is None or seed == -1:
            seed = secrets.randbelow(2**53) if temperature else 0  # greedy answers have no luck in them
        return SamplingOptions(
            temperature_micro=round(temperature * MICRO),
            top_k=min(top_k, TOP_K_MAX) if top_k > 0 else TOP_K_MAX,  # 0 and -1 stand for all words
            top_p_ppm=MICRO if self.top_p is None else max(1, round(self.top_p * MICRO)),
            min_p_ppm=round(self.min_p * MICRO),
            penalties=self._penalties(),
            seed=abs(seed) % 2**53,
        )

    def _penalties(self) -> Penalties | None:
        if len({self.repeat_penalty, self.repetition_penalty} - {1}) > 1:
            raise LocalError("differs from repetition_penalty", field="repeat_penalty", fix="give only one of the two")
        repetition = self.repetition_penalty if self.repeat_penalty == 1 else self.repeat_penalty
        asked = Penalties(
            frequency_micro=round(self.frequency_penalty * MICRO),
            presence_micro=round(self.presence_penalty * MICRO),
            repetition_micro=round(repetition * MICRO) if self.repeat_last_n else MICRO,
        )
        if asked == Penalties():
            return None
        return msgspec.structs.replace(asked, window=min(max(0, self.repeat_last_n), CONTEXT_MAX))
