"""A price rule that asks 20 % less than the node's fixed rate, but never less than the job costs."""


def price(job, node, market):
    return max(0.8 * job.fixed_price, node.cost * job.seconds / 0.9)  # A provider keeps 90 % of a price.
