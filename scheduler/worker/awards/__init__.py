"""Takes a job from its award to a started contract: download, trial and start."""
