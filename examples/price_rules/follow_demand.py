"""A price rule that pays the electricity and follows demand.

State what a second of work costs you with `--cost`. A GPU of 300 W at 0.30 CYX per kWh costs
0.3 * 0.30 / 3600 = 0.000025 CYX per second.
"""

from statistics import median

MARGIN = 1.15  # The least price, as a multiple of the cost. A provider keeps 90 % of a price.


def price(job, node, market):
    recent_rates = [sale.rate for sale in market.sales if sale.age_s < 600]
    market_rate = median(recent_rates) if recent_rates else node.rate
    # An idle node asks 10 % less than the winners, and one that is always sold 10 % more.
    rate = market_rate * (0.9 + 0.2 * node.utilization)
    least_price = MARGIN * node.cost * job.seconds
    if least_price > job.max_price:
        return None
    return min(job.max_price, max(least_price, rate * job.seconds))
