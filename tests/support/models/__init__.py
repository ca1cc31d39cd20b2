"""Small models, tokenizers and chat templates."""
