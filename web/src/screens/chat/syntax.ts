/** The part of a Markdown syntax tree that the chat's plugins use. */
export interface SyntaxNode {
  type: string;
  value?: string;
  data?: object;
  children?: SyntaxNode[];
  position?: { start: { offset?: number }; end: { offset?: number } };
}

export function rangeOf({ position }: SyntaxNode): [number, number] {
  return [position?.start.offset ?? 0, position?.end.offset ?? 0];
}
