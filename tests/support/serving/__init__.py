"""Real, simulated and scripted model servers."""
