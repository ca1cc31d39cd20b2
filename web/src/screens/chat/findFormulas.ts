// Finds TeX in Markdown. remark-math would take "$5 and $10" for a formula, and miss the \( and \[ that models write.

import { rangeOf, type SyntaxNode } from "./syntax";

const MARK = "\uE000"; // A private-use character, which Markdown treats as a letter.
const BODY = String.raw`(?:(?!\n\n)[^${MARK}]){1,2000}?`;
const FORMULA = new RegExp(
  [
    String.raw`\\\(${BODY}\\\)`,
    String.raw`\\\[${BODY}\\\]`,
    String.raw`\$\$(?!\$)${BODY}\$\$`,
    // Single dollar signs have no space on their inner side, and no letter or digit on their outer side.
    String.raw`(?<!\w)\$(?!\s)(?:\\.|[^\\$\n${MARK}]){1,500}(?<!\s)\$(?![\w$])`,
  ]
    .map((pattern) => String.raw`(?<![\\$])${pattern}`)
    .join("|"),
  "g",
);
const LITERAL_TYPES = ["code", "inlineCode", "link", "image", "definition"];

/** A remark plugin that turns each formula, with its delimiters, into the text of a `var` element. */
export function findFormulas(this: { parse: (text: string) => SyntaxNode }) {
  return (tree: SyntaxNode, file: { value: unknown }) => {
    const text = String(file.value);
    const matches = text.includes(MARK) ? [] : [...withoutLiterals(text, tree).matchAll(FORMULA)];
    if (!matches.length) return tree;
    // Markdown has already consumed backslashes and underscores, so the text is parsed again with placeholders.
    const marked = matches.reduceRight(
      (rest, match, number) =>
        rest.slice(0, match.index) + MARK + number + MARK + rest.slice(match.index + match[0].length),
      text,
    );
    file.value = marked;
    const formulas = matches.map(([source]) => source);
    return withFormulas(this.parse(marked), formulas)[0];
  };
}

/** Return whether a part of the text that `findFormulas` leaves for later plugins has a placeholder. */
export const hasFormula = (text: string): boolean => text.includes(MARK);

function withoutLiterals(text: string, node: SyntaxNode): string {
  if (!LITERAL_TYPES.includes(node.type)) return node.children?.reduce(withoutLiterals, text) ?? text;
  const [start, end] = rangeOf(node);
  return text.slice(0, start) + MARK.repeat(end - start) + text.slice(end);
}

function withFormulas(node: SyntaxNode, formulas: string[]): SyntaxNode[] {
  if (node.children) return [{ ...node, children: node.children.flatMap((child) => withFormulas(child, formulas)) }];
  if (!node.value?.includes(MARK)) return [node];
  return node.value
    .split(MARK)
    .map((value, index) =>
      index % 2
        ? { type: "inlineCode", value: "", data: elementOf(formulas[Number(value)] ?? value) }
        : { ...node, value },
    );
}

const elementOf = (value: string) => ({ hName: "var", hChildren: [{ type: "text", value }] });
