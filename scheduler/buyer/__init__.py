"""The buyer: auctions a job, supervises its contracts, fails over, and keeps its log and its account."""
