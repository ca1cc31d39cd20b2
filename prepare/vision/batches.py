"""Arranges the batches of language models that also read images.

A processor lists the images of a whole batch in one tensor, however many each example has. A job needs one row per
example, so each example gets its own images, filled up with blank ones. The step restores the processor's order, with
the blank images last, where no image token refers to them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from ...protocol.errors import LocalError
from ..capture.untouched import preserve_state
from ..readers.loaders import has_indices

_PIXELS = "pixel_values"
_TOKENS = "input_ids"
_CLASS_TOKENS = {"clip_vision_model": 1, "siglip_vision_model": 0}  # by LLaVA's vision encoder
_PROBED_EXAMPLES = 256
_SKIP_CHECKS = "TRANSFORMERS_DISABLE_TORCH_CHECK"


@dataclass(frozen=True, slots=True)
class ImageLayout:
    """Describes how images appear in a model's input."""

    token: int
    tokens_per_image: int
    shape: tuple[int, int, int]

    def count(self, input_ids: Tensor) -> Tensor:
        """Return the number of whole images for which each example has tokens."""
        return (input_ids == self.token).sum(1) // self.tokens_per_image

    def check(self, input_ids: Tensor, images: int) -> None:
        """Raise LocalError unless these examples have tokens for exactly this many images."""
        tokens = int((input_ids == self.token).sum())
        if tokens != images * self.tokens_per_image or int(self.count(input_ids).sum()) != images:
            message = f"has {tokens} image tokens for {images} images, and each image needs {self.tokens_per_image}"
            fix = "use the model's own processor, with one placeholder per image and no truncation (max_length=None)"
            raise LocalError(message, field="data", fix=fix)


def image_grouping(model: nn.Module, loaders: Iterable[Any]) -> Callable[[Any], Any] | None:
    """Return a function that gives `pixel_values` one row per example in a batch of these loaders.

    Returns None if the model reads no images. Raises LocalError if the data has some and its family is not supported.
    """
    config = _image_text_config(model)
    if config is None:
        return None
    has_images = any(map(_finds_images, loaders))
    if has_images:
        _layout_of(config)
    return partial(_group_by_example, config, has_images)


def image_layout(model: nn.Module, column_names: Collection[str]) -> ImageLayout | None:
    """Return the layout if the model gets text with images. Raises LocalError if its family is not supported."""
    config = _image_text_config(model)
    return _layout_of(config) if config is not None and _has_images(column_names) else None


@contextmanager
def with_listed_images(model: nn.Module, batch: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the batch with its images listed as a processor lists them. Call the model inside this context."""
    layout = image_layout(model, batch)
    if layout is None:
        yield dict(batch)
        return
    pixels = batch[_PIXELS]
    if pixels.dim() == 5:
        is_blank = torch.arange(pixels.shape[1], device=pixels.device) >= layout.count(batch[_TOKENS])[:, None]
        pixels = pixels.flatten(0, 1).index_select(0, is_blank.flatten().long().sort(stable=True).indices)
    with _allowing_blank_images(), _masks_without_vmap():
        yield {**batch, _PIXELS: pixels}


def _image_text_config(model: nn.Module) -> Any:
    """Return the configuration of a model that replaces image tokens with image features, or else None."""
    config = getattr(model, "config", None)
    return config if getattr(config, "image_token_id", None) is not None else None


def _has_images(names: Collection[str]) -> bool:
    return _TOKENS in names and any(_PIXELS in str(name) for name in names)


def _layout_of(config: Any) -> ImageLayout:
    """Return the layout of a supported family. Raises LocalError for any other."""
    family = config.model_type
    vision: Any = getattr(config, "vision_config", None)
    if family == "gemma3":
        tokens = config.mm_tokens_per_image
    elif family == "llava" and vision.model_type in _CLASS_TOKENS:
        tokens = (vision.image_size // vision.patch_size) ** 2 + _CLASS_TOKENS[vision.model_type]
        if config.vision_feature_select_strategy == "default":
            tokens -= 1
    else:
        name = vision.model_type if family == "llava" else family
        fix = "use a Gemma 3 or LLaVA model, or train this one on text alone"
        raise LocalError(f"training on images is not supported for {name} models", field="model", fix=fix)
    return ImageLayout(config.image_token_id, tokens, (vision.num_channels, vision.image_size, vision.image_size))


def _finds_images(loader: Any) -> bool:
    """Return whether a sample of the loader's examples has an image. A stream is not read."""
    if not has_indices(loader):
        return False
    length = len(loader.dataset)
    with preserve_state(nn.Module()):  # Augmentation must not advance the global random generators.
        indices = torch.randperm(length)[:_PROBED_EXAMPLES].tolist()
        batches = (loader.collate_fn([loader.dataset[index]]) for index in indices)
        return any(isinstance(batch, Mapping) and _has_images(batch) for batch in batches)


def _group_by_example(config: Any, expects_images: bool, batch: Any) -> Any:
    """Group a batch's images by example. With `expects_images`, a batch of text gets blank ones."""
    if not isinstance(batch, Mapping) or not (expects_images or _has_images(batch)):
        return batch
    layout = _layout_of(config)
    input_ids = torch.as_tensor(batch[_TOKENS])
    pixels = batch.get(_PIXELS)
    images = torch.zeros(0, *layout.shape) if pixels is None else torch.as_tensor(pixels).flatten(0, -4)
    layout.check(input_ids, len(images))
    counts = layout.count(input_ids)
    has_image = torch.arange(max(1, int(counts.max())), device=counts.device) < counts[:, None]
    grouped_images = images.new_zeros(*has_image.shape, *images.shape[1:])
    grouped_images[has_image] = images
    return {**batch, _PIXELS: grouped_images}


@contextmanager
def _allowing_blank_images() -> Iterator[None]:
    """Turn off Transformers' comparison of image tokens with images, which `ImageLayout.check` has already made."""
    previous_setting = os.environ.get(_SKIP_CHECKS)
    os.environ[_SKIP_CHECKS] = "1"
    try:
        yield
    finally:
        if previous_setting is None:
            del os.environ[_SKIP_CHECKS]
        else:
            os.environ[_SKIP_CHECKS] = previous_setting


@contextmanager
def _masks_without_vmap() -> Iterator[None]:
    """Make Transformers build attention masks by broadcasting, which gives the same masks for these families.

    A step with `torch.vmap` would be traced below autograd, where attention is not fused and takes far more memory.
    """
    from transformers import AttentionMaskInterface

    def broadcast(build_mask: Callable[..., Any], **options: Any) -> Any:
        return build_mask(**options | {"use_vmap": False})

    interface: Any = AttentionMaskInterface
    with ExitStack() as stack:
        for name in ("sdpa", "eager"):
            build_mask = interface()[name]
            stack.callback(interface.register, name, build_mask)
            interface.register(name, partial(broadcast, build_mask))
        yield
