"""The buyer's peak memory to order a LoRA of an 8-billion-weight Llama from its shapes.

The model has the configuration of Llama 3 8B. Its four shards are sparse files of 16 GB on a hub on loopback, with real
headers and made-up hashes; the buyer never reads their contents. The buyer is a process of its own. It builds the
model, adds adapters to all linear layers, captures a bf16 step of 2,048 tokens, checks the order and packs it.

    .venv/bin/python benchmarks/ordering.py [--layers 32] [--json]
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

PEAK_MAX_MB = 4_000
REPOSITORY = "example/llama-8b"
SHARDS = 4
TOKENS = 2_048
LLAMA_8B = {
    "vocab_size": 128_256, "hidden_size": 4_096, "intermediate_size": 14_336, "num_attention_heads": 32,
    "num_key_value_heads": 8, "max_position_embeddings": 8_192, "tie_word_embeddings": False,
}  # fmt: skip


def write_repository(folder: Path, layers: int) -> list[str]:
    """Configuration, index and sparse shards; returns the names of the shards."""
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    from cyxnode.executor.data.tensors import head_of

    config = LlamaConfig(num_hidden_layers=layers, **LLAMA_8B)
    config.save_pretrained(folder)
    with torch.device("meta"):
        weights = LlamaForCausalLM(config).state_dict()
    shards = [f"model-{number + 1:05}-of-{SHARDS:05}.safetensors" for number in range(SHARDS)]
    places = {name: shards[at % SHARDS] for at, name in enumerate(weights)}
    for shard in shards:
        held = {name: one for name, one in weights.items() if places[name] == shard}
        head, _ = head_of({name: ("bfloat16", tuple(one.shape)) for name, one in held.items()})
        (folder / shard).write_bytes(head)
        os.truncate(folder / shard, len(head) + 2 * sum(one.numel() for one in held.values()))
    (folder / "model.safetensors.index.json").write_text(json.dumps({"weight_map": places}))
    return shards


def order(packed: Path) -> dict[str, Any]:
    """What the buyer does."""
    began = time.process_time()
    import torch
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM

    import cyxnode
    from cyxnode.client.requester.packed import write_packed
    from cyxnode.frontend.request import prepare_request

    adapter = LoraConfig(r=16, target_modules="all-linear", task_type="CAUSAL_LM")
    model = get_peft_model(cyxnode.from_hub(REPOSITORY, AutoModelForCausalLM), adapter)
    tokens = torch.randint(0, LLAMA_8B["vocab_size"], (1_000, TOKENS))
    data = {"input_ids": tokens, "labels": tokens}
    recipe = cyxnode.Recipe(precision="bf16")
    wish = prepare_request(cyxnode.Job(model=model, data=data, batch_size=1, validation=0, recipe=recipe))
    write_packed(wish, packed)
    return {
        "weights": sum(one.numel() for one in model.parameters()),
        "buyer_peak_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1_024 // 10**6,
        "buyer_cpu_s": round(time.process_time() - began, 1),
        "uploaded_mb": sum(map(len, wish.blobs.values())) // 10**6,
        "hub_mb": wish.hub_bytes // 10**6,
        "announced_memory_mb": wish.size.memory_mb,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--layers", type=int, default=32)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--buyer", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.buyer:
        print(json.dumps(order(options.buyer)))
        return 0
    from hub_server import serving

    with tempfile.TemporaryDirectory() as name, serving(Path(name)) as hub:
        shards = write_repository(Path(name) / REPOSITORY, options.layers)
        hub.digests = {shard: hashlib.sha256(shard.encode()).hexdigest() for shard in shards}
        environment = os.environ | {"HF_ENDPOINT": hub.url, "HF_HOME": f"{name}/cache"}
        command = [sys.executable, __file__, "--buyer", f"{name}/order"]
        found = json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout)
        found |= {"downloaded_bytes": hub.sent_bytes, "passed": found["buyer_peak_mb"] <= PEAK_MAX_MB}
    print(json.dumps(found, indent=1) if options.json else "\n".join(f"{key}: {value}" for key, value in found.items()))
    return 0 if found["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
