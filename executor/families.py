"""The table of language model families, which says what the tests have compared with transformers for each.

Training, capture, the GGUF converter, quotes and the manual read it. A model without a row can still be fine-tuned,
but gets none of these features.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Family:
    """The models whose text part has one `model_type` in transformers."""

    title: str
    model_type: str
    multimodal_type: str = ""  # The type of the repositories that add vision or audio towers to it.
    gguf: str = ""  # The architecture in llama.cpp that it is converted to, or "" if it cannot be converted.
    packs: bool = True
    """Whether conversations may share a row. Recurrent and convolutional layers would leak state between them."""
    repeats_layers: bool = True  # Whether capture may trace a few layers, and copy their graph for the others.
    excluded_targets: tuple[str, ...] = ()  # The linear layers that PEFT refuses to adapt.
    supports_nf4: bool = True  # NF4 replaces `nn.Linear` layers, which GPT-2 does not use.
    router: str = ""
    """The module that selects experts, if the family has any. NF4 covers linear layers and experts, but not this."""


FAMILIES = (
    Family("Command R", "cohere"),
    Family("Command R7B", "cohere2"),
    Family("Gemma", "gemma"),
    Family("Gemma 2", "gemma2", gguf="gemma2"),
    Family("Gemma 3", "gemma3_text", "gemma3", gguf="gemma3"),
    Family("Gemma 4", "gemma4_text", "gemma4", gguf="gemma4", repeats_layers=False),
    Family("Gemma 4 12B", "gemma4_unified_text", "gemma4_unified", gguf="gemma4", repeats_layers=False),
    Family("GPT-2", "gpt2", supports_nf4=False),
    Family("GPT-NeoX", "gpt_neox"),
    Family("gpt-oss", "gpt_oss", gguf="gpt-oss", packs=False, repeats_layers=False, router="router"),
    Family("Granite 3", "granite", gguf="granite"),
    Family("Granite 4", "granitemoehybrid", gguf="granitehybrid", packs=False, repeats_layers=False, router="router"),
    Family("LFM2 and 2.5", "lfm2", gguf="lfm2", packs=False, repeats_layers=False),
    Family("Llama, SmolLM2", "llama", gguf="llama"),
    Family("Mistral", "mistral", "mistral3", gguf="llama"),
    Family("Ministral", "ministral"),
    Family("Ministral 3", "ministral3", "mistral3", gguf="mistral3"),
    Family("Mixtral", "mixtral", router="gate"),
    Family("Muse Glimmer", "muse_glimmer_text", "muse_glimmer", gguf="muse-glimmer", repeats_layers=False),
    Family(
        "Nemotron 3",
        "nemotron_h",
        gguf="nemotron_h",
        packs=False,
        repeats_layers=False,
        excluded_targets=("out_proj",),
        router="gate",
    ),
    Family("OLMo 2", "olmo2", gguf="olmo2"),
    Family("OLMo 3", "olmo3"),
    Family("Phi-2", "phi"),
    Family("Phi-3 and 4", "phi3", gguf="phi3"),
    Family("Qwen 2 and 2.5", "qwen2", gguf="qwen2"),
    Family("Qwen3", "qwen3", gguf="qwen3"),
    Family("Qwen3 MoE", "qwen3_moe", gguf="qwen3moe", router="gate"),
    Family("Qwen3-VL", "qwen3_vl_text", "qwen3_vl", gguf="qwen3", repeats_layers=False),  # On text, it equals Qwen3.
    Family("Qwen3.5", "qwen3_5_text", "qwen3_5", gguf="qwen35"),
    Family(
        "Qwen3.5 and 3.6 MoE", "qwen3_5_moe_text", "qwen3_5_moe", gguf="qwen35moe", repeats_layers=False, router="gate"
    ),
    Family("SmolLM3", "smollm3", gguf="smollm3"),
    Family("StarCoder2", "starcoder2"),
)


def find_family(model_type: str) -> Family:
    """Return the first row with this text or multimodal type, or else a row without any features."""
    for family in FAMILIES:
        if model_type and model_type in (family.model_type, family.multimodal_type):
            return family
    return Family(model_type, model_type, packs=False, repeats_layers=False)
