"""Fine-tuning a language model with LoRA, for `cyxnode finetune`, `cyxnode.finetune` and the gateway alike."""
