import type { Schemas } from "./routes";

/** A failed request. `status` is 0 if no response arrived. `message` contains neither the field nor the fix. */
export class ApiError extends Error {
  readonly status: number;
  readonly field: string;
  readonly fix: string;
  readonly offline: boolean;

  constructor(message: string, { status = 0, field = "", fix = "", offline = false } = {}) {
    super(message);
    this.status = status;
    this.field = field;
    this.fix = fix;
    this.offline = offline;
  }
}

export function toApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  return new ApiError(error instanceof Error ? error.message : String(error));
}

export function parseError(status: number, body: string): ApiError {
  const fallback = `The server answered with status ${String(status)}.`;
  try {
    const { reason, param, fix } = (JSON.parse(body) as Schemas["ErrorResponse"]).error;
    return new ApiError(reason || fallback, { status, field: param ?? "", fix: fix ?? "" });
  } catch {
    return new ApiError(body.trim().slice(0, 500) || fallback, { status }); // A node's port answers in plain text.
  }
}
