"""Tokenizes conversations with `datasets`. Usage: MODEL FILE."""

import sys

from datasets import load_dataset
from transformers import AutoTokenizer

tokenizer = AutoTokenizer.from_pretrained(sys.argv[1])
chats = load_dataset("json", data_files=sys.argv[2], split="train", cache_dir="out")
chats.map(lambda batch: tokenizer.apply_chat_template(batch["messages"], return_dict=True), batched=True)
