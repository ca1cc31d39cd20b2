"""The templates with which the tables show a value and its unit."""

TIMES = "{:.2f} times"
PERCENT = "{:.1%}"
SECONDS = "{:.1f} s"
POINTS = "{:.1f} points"
GB = "{:.1f} GB"
