"""A LoRA of SmolLM2-135M in bf16. Nodes fetch the base weights from Hugging Face; this machine needs only their shapes.

python -m cyxnode.install --extras finetune
python examples/lora_from_hub.py                  # on a network of this machine; leaves adapter and receipt in adapter/
cyxnode submit train examples/lora_from_hub.py    # or as a job file

For a model of 8 billion weights only the repository changes. The conversations in lora.jsonl are model-written.
"""

from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer

import cyxnode

SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"

torch.manual_seed(0)
tokenizer = AutoTokenizer.from_pretrained(SMOLLM2)
adapter = LoraConfig(
    r=8,
    lora_alpha=32,
    target_modules=["up_proj", "down_proj"],
    layers_to_transform=list(range(20, 30)),
    task_type="CAUSAL_LM",
)
model = get_peft_model(cyxnode.from_hub(SMOLLM2, AutoModelForCausalLM), adapter)
data = Path(__file__).with_name("lora.jsonl")

precision = "bf16"
epochs = 2
batch_size = 2
learning_rate = 0.003
clip = 1.0
validation = 0
budget = "20 CYX"

if __name__ == "__main__":
    with cyxnode.local_network(nodes=2):
        run = cyxnode.train(
            model,
            data,
            tokenizer=tokenizer,
            precision=precision,
            epochs=epochs,
            batch_size=batch_size,
            learning_rate=learning_rate,
            clip=clip,
            validation=validation,
            budget=budget,
        )
    run.load_into(model).save_pretrained("adapter")
    run.save("adapter/run")
    print(run)
