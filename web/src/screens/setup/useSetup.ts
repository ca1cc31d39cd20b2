import { useState } from "react";

import { type Schemas, useAccess, useResource } from "../../api";

export interface SetupProps {
  setup: Schemas["SetupState"];
  reload: () => void;
}

const POLL_MS = 2000;
const TIMEOUT_MS = 15_000; // The next poll follows only after this one has ended.

/** Return the state of the home's setup, or null if this key or this server cannot change it. */
export function useSetup(): SetupProps | null {
  const [isUnavailable, setUnavailable] = useState(false);
  const { data, reload } = useResource(useAccess().isOwner && !isUnavailable ? "/v1/studio/setup" : null, {
    pollMs: POLL_MS,
    timeoutMs: TIMEOUT_MS,
  });
  if (data?.stage === "unavailable" && !isUnavailable) setUnavailable(true);
  return data && data.stage !== "unavailable" ? { setup: data, reload } : null;
}
