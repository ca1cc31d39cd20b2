"""The sampling parameters of a request: OpenAI's fields, and the common extensions of other servers."""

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

DEFAULT_TEMPERATURE = 0.7
DEFAULT_TOP_K = 40
Temperature = Annotated[float, Meta(ge=0, le=TEMPERATURE_MICRO_MAX / MICRO)]
Probability = Annotated[float, Meta(ge=0, le=1)]
Penalty = Annotated[float, Meta(ge=-PENALTY_MICRO_MAX / MICRO, le=PENALTY_MICRO_MAX / MICRO)]
Repetition = Annotated[float, Meta(ge=MICRO / REPETITION_MICRO_MAX, le=REPETITION_MICRO_MAX / MICRO)]


class SamplingOptions(TypedDict):
    """Sampling parameters as keyword arguments of `InferTask`."""

    temperature_micro: int
    top_k: int
    top_p_ppm: int
    min_p_ppm: int
    penalties: Penalties | None
    seed: int


class SamplingFields(msgspec.Struct, kw_only=True):
    """The sampling fields of a request. `repeat_penalty` is an alias of `repetition_penalty`."""

    temperature: Temperature | None = None
    top_p: Probability | None = None
    top_k: int | None = None
    min_p: Probability = 0
    seed: int | None = None
    frequency_penalty: Penalty = 0
    presence_penalty: Penalty = 0
    repeat_penalty: Repetition = 1
    repetition_penalty: Repetition = 1
    repeat_last_n: int = -1  # window of the repetition penalty in tokens; -1 for all, 0 to disable it

    @property
    def sampling(self) -> SamplingOptions:
        """The parameters for the task.

        A missing seed, or -1 as in Ollama and llama.cpp, is replaced by a random one. Raises LocalError for invalid
        values.
        """
        temperature = DEFAULT_TEMPERATURE if self.temperature is None else self.temperature
        seed = self.seed
        top_k = DEFAULT_TOP_K if self.top_k is None else self.top_k
        if top_k > TOP_K_MAX and temperature:
            raise LocalError(f"is {top_k}", field="top_k", fix=f"at most {TOP_K_MAX}")
        if seed is None or seed == -1:
            seed = secrets.randbelow(2**53) if temperature else 0  # greedy decoding needs no seed
        return SamplingOptions(
            temperature_micro=round(temperature * MICRO),
            top_k=min(top_k, TOP_K_MAX) if top_k > 0 else TOP_K_MAX,  # 0 and -1 ask for no limit
            top_p_ppm=MICRO if self.top_p is None else max(1, round(self.top_p * MICRO)),
            min_p_ppm=round(self.min_p * MICRO),
            penalties=self._penalties(),
            seed=abs(seed) % 2**53,
        )

    def _penalties(self) -> Penalties | None:
        if len({self.repeat_penalty, self.repetition_penalty} - {1}) > 1:
            raise LocalError("differs from repetition_penalty", field="repeat_penalty", fix="give only one of the two")
        repetition = self.repetition_penalty if self.repeat_penalty == 1 else self.repeat_penalty
        penalties = Penalties(
            frequency_micro=round(self.frequency_penalty * MICRO),
            presence_micro=round(self.presence_penalty * MICRO),
            repetition_micro=round(repetition * MICRO) if self.repeat_last_n else MICRO,
        )
        if penalties == Penalties():
            return None
        return msgspec.structs.replace(penalties, window=min(max(0, self.repeat_last_n), CONTEXT_MAX))
