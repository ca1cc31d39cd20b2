"""Models given as JSON graphs: checked without torch, then built as modules."""
