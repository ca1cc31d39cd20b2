// A group's members see amounts of money only on request.

import { useStatus } from "./status";
import { readLocal, writeLocal } from "./storage";
import { Store, useStore } from "./store";

const isRequested = new Store(readLocal("prices") !== null);

/** Return whether to show prices. They are shown if the kind of network cannot be read, since they may be real. */
export function useShowsPrices(): boolean {
  const { data, error } = useStatus();
  return useStore(isRequested) || (data ? data.shows_prices : Boolean(error));
}

export function togglePrices(): void {
  isRequested.set(!isRequested.get());
  writeLocal("prices", isRequested.get() ? "shown" : null);
}
