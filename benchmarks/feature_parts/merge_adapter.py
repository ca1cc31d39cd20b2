"""Merges an adapter with PEFT, and saves the model in bfloat16. Usage: MODEL ADAPTER."""

import sys

import torch
from peft import PeftModel
from transformers import AutoModelForCausalLM, AutoTokenizer

model = PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(sys.argv[1], dtype=torch.float32), sys.argv[2])
model.merge_and_unload().to(torch.bfloat16).save_pretrained("out/merged")
AutoTokenizer.from_pretrained(sys.argv[1]).save_pretrained("out/merged")
