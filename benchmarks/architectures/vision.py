"""Models for images and videos, and models that match images with text.

They stand in for torchvision and timm too, which cannot be installed beside every build of PyTorch.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from architectures.catalogue import Example, architecture
from architectures.language import text
from architectures.pretrained import Batch, add, build_example

COMMON = {"num_channels": 3, "num_labels": 5}
VIT = {
    **COMMON, "image_size": 32, "patch_size": 8, "hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4,
    "intermediate_size": 64,
}  # fmt: skip


def image_batch(side: int = 32) -> Batch:
    """Return a batch of images with a class for each."""
    return {"pixel_values": torch.randn(2, 3, side, side), "labels": torch.randint(0, 5, (2,))}


def large_image_batch() -> Batch:
    return image_batch(64)


def segmentation_batch() -> Batch:
    """Return a batch of images with a class for each pixel."""
    return {"pixel_values": torch.randn(2, 3, 64, 64), "labels": torch.randint(0, 5, (2, 64, 64))}


for name in ("ViT", "DeiT", "Beit", "Dinov2", "ViTMSN", "Dinov2WithRegisters", "IJepa", "Hiera"):
    extra = {"embed_dim": 16, "depths": [1, 1], "num_heads": [1, 2], "embed_dim_multiplier": 2.0, "patch_size": [7, 7]}
    extra |= {"patch_stride": [4, 4], "patch_padding": [3, 3], "masked_unit_size": [4, 4], "query_stride": [2, 2]}
    extra |= {"num_query_pool": 1, "image_size": [32, 32]}
    add(name.lower(), f"{name}ForImageClassification", image_batch, **{**VIT, **(extra if name == "Hiera" else {})})

STAGES = {"hidden_sizes": [8, 16, 24, 32], "depths": [1, 1, 1, 1]}
LAYERED = {"embedding_size": 16, **STAGES}
HEADS = {"image_size": 64, **STAGES, "num_attention_heads": [1, 2, 3, 4]}
WINDOWS = {"image_size": 32, "patch_size": 4, "embed_dim": 16, "depths": [2, 2], "num_heads": [2, 4], "window_size": 4}
FOCAL = {"image_size": 32, "patch_size": 4, "embed_dim": 16, "depths": [1, 1], "focal_levels": [1, 1]}
MOBILE = {"image_size": 64, "hidden_sizes": [16, 24, 32], "neck_hidden_sizes": [8, 8, 16, 16, 24, 32, 48]}
THIN = {"image_size": 64, "depth_multiplier": 0.25}
EFFICIENT = {"image_size": 64, "width_coefficient": 0.25, "depth_coefficient": 0.3, "hidden_dim": 320}
LEVIT = {"image_size": 64, "hidden_sizes": [16, 24, 32], "depths": [1, 1, 1], "key_dim": [8, 8, 8]}
SWIFT = {"image_size": 64, "embed_dims": [16, 24, 32, 48], "depths": [1, 1, 1, 1]}
CONVOLUTIONAL = {"embed_dim": [16, 24, 32], "num_heads": [1, 2, 4], "depth": [1, 2, 3]}
CLASSIFIERS: dict[str, tuple[str, Callable[[], Batch], dict[str, Any]]] = {
    "resnet18": ("ResNet", large_image_batch, {**LAYERED, "layer_type": "basic"}),
    "resnet50": ("ResNet", large_image_batch, {**LAYERED, "layer_type": "bottleneck"}),
    "bit_resnet": ("Bit", large_image_batch, {**LAYERED, "num_groups": 4}),
    "regnet": ("RegNet", large_image_batch, {**LAYERED, "groups_width": 8}),
    "convnext": ("ConvNext", large_image_batch, STAGES),
    "convnext_v2": ("ConvNextV2", large_image_batch, {**STAGES, "drop_path_rate": 0.1}),
    "efficientnet": ("EfficientNet", large_image_batch, EFFICIENT),
    "mobilenet_v1": ("MobileNetV1", large_image_batch, THIN),
    "mobilenet_v2": ("MobileNetV2", large_image_batch, THIN),
    "mobilevit": ("MobileViT", large_image_batch, {**MOBILE, "num_hidden_layers": 1, "num_attention_heads": 4}),
    "mobilevit_v2": ("MobileViTV2", large_image_batch, {"image_size": 64, "width_multiplier": 0.25}),
    "swin": ("Swin", image_batch, WINDOWS),
    "swin_v2": ("Swinv2", image_batch, WINDOWS),
    "focalnet": ("FocalNet", image_batch, {**FOCAL, "focal_windows": [3, 3]}),
    "poolformer": ("PoolFormer", large_image_batch, STAGES),
    "levit": ("Levit", large_image_batch, {**LEVIT, "num_attention_heads": [2, 3, 4]}),
    "pyramid_vit": ("Pvt", large_image_batch, HEADS),
    "pyramid_vit_v2": ("PvtV2", large_image_batch, HEADS),
    "swiftformer": ("SwiftFormer", large_image_batch, SWIFT),
    "convolutional_vit": ("Cvt", large_image_batch, CONVOLUTIONAL),
}
for name, (family, batch, settings) in CLASSIFIERS.items():
    add(name, f"{family}ForImageClassification", batch, **COMMON, **settings)

SEGMENTS = {"num_encoder_blocks": 4, "depths": [1] * 4, "hidden_sizes": [8, 16, 24, 32], "decoder_hidden_size": 16}
add(
    "segformer",
    "SegformerForSemanticSegmentation",
    segmentation_batch,
    **COMMON,
    **SEGMENTS,
    num_attention_heads=[1, 2, 3, 4],
)
add(
    "deeplab_mobilenet",
    "MobileNetV2ForSemanticSegmentation",
    segmentation_batch,
    **COMMON,
    depth_multiplier=0.25,
    image_size=64,
)
add(
    "deeplab_mobilevit",
    "MobileViTForSemanticSegmentation",
    segmentation_batch,
    **COMMON,
    **MOBILE,
    num_attention_heads=4,
)
DPT = {**VIT, "image_size": 64, "num_hidden_layers": 4, "backbone_out_indices": [0, 1, 2, 3]}
DPT |= {"neck_hidden_sizes": [8, 8, 16, 16], "fusion_hidden_size": 16, "is_hybrid": False}
add("dense_prediction", "DPTForSemanticSegmentation", segmentation_batch, **DPT)


@architecture
def vit_masked_autoencoder() -> Example:
    settings = {"decoder_hidden_size": 16, "decoder_num_hidden_layers": 1, "decoder_num_attention_heads": 2}
    batch = {"pixel_values": torch.randn(2, 3, 32, 32)}
    return build_example("ViTMAEForPreTraining", batch, **{**VIT, **settings, "decoder_intermediate_size": 32})


@architecture
def videomae() -> Example:
    batch = {"pixel_values": torch.randn(2, 4, 3, 16, 16), "labels": torch.randint(0, 5, (2,))}
    return build_example("VideoMAEForVideoClassification", batch, **{**VIT, "image_size": 16, "num_frames": 4})


@architecture
def timesformer() -> Example:
    batch = {"pixel_values": torch.randn(2, 4, 3, 16, 16), "labels": torch.randint(0, 5, (2,))}
    return build_example("TimesformerForVideoClassification", batch, **{**VIT, "image_size": 16, "num_frames": 4})


def _image_text_model(model: str) -> Example:
    text_config = {
        "vocab_size": 99,
        "hidden_size": 32,
        "num_hidden_layers": 2,
        "num_attention_heads": 4,
        "intermediate_size": 64,
    }
    text_config |= {"max_position_embeddings": 16, "eos_token_id": 2, "projection_size": 32}
    batch = {**text(), "pixel_values": torch.randn(2, 3, 32, 32)}
    del batch["labels"]

    def loss(module: nn.Module, batch: Batch) -> Tensor:
        similarity = module(**batch).logits_per_text
        return F.cross_entropy(similarity, torch.arange(len(similarity))) + F.cross_entropy(
            similarity.T, torch.arange(len(similarity))
        )

    extra_settings = {"projection_dim": 16} if model == "CLIPModel" else {}
    return build_example(model, batch, loss, text_config=text_config, vision_config={**VIT}, **extra_settings)


@architecture
def clip() -> Example:
    return _image_text_model("CLIPModel")


@architecture
def siglip() -> Example:
    return _image_text_model("SiglipModel")


@architecture
def detr() -> Example:
    """Return DETR with a simple loss on its outputs, because its own box matching branches on tensor values."""
    backbone = {
        "model_type": "resnet",
        "embedding_size": 16,
        **STAGES,
        "layer_type": "basic",
        "out_features": ["stage4"],
    }
    settings = {"d_model": 32, "encoder_layers": 1, "decoder_layers": 1, "encoder_attention_heads": 4, "num_queries": 5}
    settings |= {"decoder_attention_heads": 4, "encoder_ffn_dim": 64, "decoder_ffn_dim": 64, "num_labels": 4}

    def loss(module: nn.Module, batch: Batch) -> Tensor:
        outputs = module(pixel_values=batch["pixel_values"])
        return F.cross_entropy(outputs.logits.mean(1), batch["labels"]) + outputs.pred_boxes.mean()

    return build_example(
        "DetrForObjectDetection",
        large_image_batch(),
        loss,
        backbone_config=backbone,
        use_timm_backbone=False,
        **settings,
    )
