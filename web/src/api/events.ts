import { connectionError } from "./client";

export interface ServerEvent {
  event: string;
  data: string;
}

/** Yield the server-sent events of a response. The browser's EventSource can send neither a key nor a body. */
export async function* readEvents(response: Response): AsyncGenerator<ServerEvent> {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const blocks = (rest + chunk.value).split(/\r?\n\r?\n/);
      rest = blocks.pop() ?? "";
      for (const block of blocks) {
        const data = fieldValues(block, "data:");
        if (data.length) yield { event: fieldValues(block, "event:").at(-1) ?? "", data: data.join("\n") };
      }
    }
  } catch (error) {
    throw connectionError(error);
  } finally {
    await Promise.allSettled([reader.cancel()]); // It rejects if the stream has failed, which is reported above.
  }
}

function fieldValues(block: string, prefix: string): string[] {
  const lines = block.split(/\r?\n/).filter((line) => line.startsWith(prefix));
  return lines.map((line) => line.slice(prefix.length).replace(/^ /, ""));
}
