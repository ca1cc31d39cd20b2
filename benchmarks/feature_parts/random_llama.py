"""Saves a model with the shape of Llama-3.2-1B and random weights in bfloat16. Usage: TOKENIZER FOLDER."""

import sys

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, LlamaConfig

torch.manual_seed(0)
config = LlamaConfig(
    vocab_size=128_256,
    hidden_size=2048,
    intermediate_size=8192,
    num_hidden_layers=16,
    num_attention_heads=32,
    num_key_value_heads=8,
    tie_word_embeddings=True,
)
with torch.device("meta"):
    model = AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
model.to_empty(device="cpu").tie_weights()
for weight in model.parameters():  # This is several times faster than the model's own initialization in bfloat16.
    weight.data.copy_(torch.randn(weight.shape).mul_(config.initializer_range))
model.save_pretrained(sys.argv[2])
AutoTokenizer.from_pretrained(sys.argv[1]).save_pretrained(sys.argv[2])
