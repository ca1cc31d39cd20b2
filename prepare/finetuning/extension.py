"""The interface through which an extension warns, before a fine-tuning, that it will not take the adapter."""

from __future__ import annotations

from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any

from .base_model import BaseModel
from .settings import Limitations


class AdapterChecks(ABC):
    """Finds the later steps, such as a chat or an export, that will not work with an adapter."""

    @abstractmethod
    def limitations(self, base: BaseModel, tokenizer: Any, tokenizer_folder: Path, peft_model: Any) -> Limitations:
        """Return the limitations of an adapter that is about to be trained. The tokenizer is saved in that folder."""

    @abstractmethod
    def notes(self, limitations: Limitations) -> list[str]:
        """Return the note for the quote, if any step will not work."""
