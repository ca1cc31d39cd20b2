"""Recognizes Transformers models without importing the library, which is optional."""

from __future__ import annotations

import sys

from torch import nn


def is_pretrained(model: nn.Module) -> bool:
    """Return whether `model` is a Transformers `PreTrainedModel`."""
    library = sys.modules.get("transformers")
    return library is not None and isinstance(model, library.PreTrainedModel)
