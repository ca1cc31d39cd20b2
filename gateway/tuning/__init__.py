"""Translates between OpenAI's fine-tuning API and the gateway's runs."""
