"""Builds LoRA fine-tuning jobs for `cyxnode finetune`, `cyxnode.finetune` and the gateway."""
