"""The reasons that a node gives for the pauses which only its owner ends."""

PAUSED_NOW = "the owner has stopped work"
PAUSED_AFTER_JOB = "the owner allows no further job"
