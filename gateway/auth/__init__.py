"""Access control: allowed origins, API keys, rate limits and budgets."""
