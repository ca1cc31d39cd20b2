"""What the nodes and buyers of one home are doing, as data and as a web page."""
