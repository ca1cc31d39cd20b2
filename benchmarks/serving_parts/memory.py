"""The memory of served models: reserved against allocated VRAM, and an adapter with its base against one model.

The VRAM figure is the worst of a dense, a sliding-window, a recurrent and an expert model, each with four random layers
and 32,768 tokens of context. The reference is what the software Vulkan device has allocated after loading, less 34 to
36 MiB of staging buffers that a real GPU keeps in RAM.

The adapter's figure compares the resident memory of the model processes on the CPU, after a chat with each. The adapter
has rank 16, and the context is 512 tokens.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import psutil
import trio
from transformers import AutoModelForCausalLM, AutoTokenizer

from support.hubs.hub_server import serving
from support.models.random_adapters import save_adapter
from support.models.small_model import REPOSITORY
from support.serving.hosting_market import BARE, market
from support.serving.model_memory import KINDS, LAYERS, allocations, announced_case

CONTEXT = 512  # short, so that the KV cache does not hide the weights
MEMORY_BYTES = 4 * 10**9  # so much that no model is evicted
MODEL_PROCESS = "cyxnode.extensions.serving.backends.llama_cpp.process"


def measure(_: bool) -> dict[str, Any]:
    """Return both figures with their details."""
    with tempfile.TemporaryDirectory() as folder:
        return _measure_vram(Path(folder)) | trio.run(_measure_sharing, Path(folder))


def _measure_vram(folder: Path) -> dict[str, Any]:
    """Compare on lavapipe. The worst ratio is one below 1 if there is any, and otherwise the largest."""
    cases = [announced_case(kind, folder) for kind in KINDS]
    details = {
        kind: {"announced_bytes": case["limit_bytes"], **result}
        for kind, case, result in zip(
            KINDS, cases, allocations([case | {"limit_bytes": 0} for case in cases]), strict=True
        )
    }
    assert all(detail["gpu_layers"] == LAYERS for detail in details.values())
    ratios = [detail["announced_bytes"] / detail["vram_bytes"] for detail in details.values()]
    return {"announced_of_used_memory": min(ratios) if min(ratios) < 1 else max(ratios), "memory_by_kind": details}


async def _measure_sharing(folder: Path) -> dict[str, float]:
    """Chat with the base, then also with an adapter, and then let a second buyer force separate processes."""
    model = AutoModelForCausalLM.from_pretrained(REPOSITORY, max_position_embeddings=CONTEXT)
    tokenizer = AutoTokenizer.from_pretrained(REPOSITORY)
    for part in (model, tokenizer):
        part.save_pretrained(folder / "hub" / BARE.repository)
    save_adapter(model, folder / "hub/adapter", size=0.01, r=16)
    with serving(folder / "hub") as hub:
        async with market(hub, folder / "store", memory=MEMORY_BYTES) as here:

            async def resident_bytes_after(buyer: Any, *models: Any) -> int:
                for hub_model in models:
                    await here.chat(buyer, (await here.prepare(buyer, hub_model)).offer, "What is a harbour?")
                children = psutil.Process().children(recursive=True)
                return sum(child.memory_info().rss for child in children if MODEL_PROCESS in child.cmdline())

            buyer = await here.buyer()
            adapter = await here.adapter(buyer, chat_template=tokenizer.chat_template)
            base_bytes = await resident_bytes_after(buyer, BARE)
            shared_bytes = await resident_bytes_after(buyer, adapter, BARE)
            separate_bytes = await resident_bytes_after(await here.buyer("other"), BARE)
    return {
        "adapter_and_base_of_one": shared_bytes / base_bytes,
        "separate_of_one": separate_bytes / base_bytes,
        "base_resident_bytes": base_bytes,
    }
