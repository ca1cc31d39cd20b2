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

/** Split the server's error text, "field: message (fix: advice)", into its parts. */
export function parseError(status: number, body: string): ApiError {
  const { message: text, param } = errorObject(body);
  const field = param ?? "";
  const rest = field && text.startsWith(`${field}: `) ? text.slice(field.length + 2) : text;
  const [, message = rest, fix = ""] = /^(.*) \(fix: (.*)\)$/s.exec(rest) ?? [];
  return new ApiError(message || `The server answered with status ${String(status)}.`, { status, field, fix });
}

function errorObject(body: string): { message: string; param?: string | null } {
  try {
    const { error } = JSON.parse(body) as { error: string | { message?: string; param?: string | null } };
    return typeof error === "string" ? { message: error } : { message: "", ...error };
  } catch {
    return { message: body.trim().slice(0, 500) }; // A node's port answers in plain text.
  }
}
