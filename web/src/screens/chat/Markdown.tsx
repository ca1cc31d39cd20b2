// Renders a model's Markdown. HTML in it stays text, an image becomes a link, and nothing is loaded.

import { isValidElement, lazy, PureComponent, type ReactNode, Suspense } from "react";
import ReactMarkdown, { type Components, type Options } from "react-markdown";
import remarkGfm from "remark-gfm";

import { CodeBlock } from "../../ui";
import { findFormulas, hasFormula } from "./findFormulas";
import { rangeOf, type SyntaxNode } from "./syntax";

const PLUGINS: Options["remarkPlugins"] = [[remarkGfm, { singleTilde: false }], findFormulas, keepOperators];
/** Parsing can take quadratic time, so a longer text is shown as it is. */
const MARKDOWN_MAX_CHARS = 50_000;
/** Quotes or lists that are nested this deeply would be unreadable, and could crash the tab. */
const DEEP_NESTING = /^(?:[ \t]*(?:>|(?:[-+*]|\d+[.)])[ \t])){24}/m;

const Formula = lazy(() => import("./Formula"));

/** Undoes emphasis that has an operand on both sides, so that `2*3*4` does not become 234. */
function keepOperators() {
  return (tree: SyntaxNode, file: { toString: () => string }) => {
    const text = file.toString();
    const restore = (node: SyntaxNode): SyntaxNode => {
      const [start, end] = rangeOf(node);
      const isBetweenOperands = /[\w)]/.test(text.charAt(start - 1)) && /[\w(]/.test(text.charAt(end));
      if (isBetweenOperands && ["emphasis", "strong"].includes(node.type) && !hasFormula(text.slice(start, end)))
        return { type: "text", value: text.slice(start, end) };
      if (node.children) node.children = node.children.map(restore);
      return node;
    };
    restore(tree);
  };
}

/** A link that shows where it leads. Any address but that of another website leaves only the text. */
function SafeLink({ href = "", children }: { href?: string | undefined; children?: ReactNode }) {
  const url = URL.canParse(href) ? new URL(href) : null;
  if (!url || !["http:", "https:"].includes(url.protocol) || url.origin === location.origin) return children;
  return (
    <>
      <a href={url.href} title={url.href} target="_blank" rel="noopener noreferrer nofollow">
        {children}
      </a>
      {(children !== href || url.username) && <span className="muted small"> ({url.host})</span>}
    </>
  );
}

export const BLOCKS: Components = {
  pre: ({ children }) => {
    const code = isValidElement<{ children?: string }>(children) ? (children.props.children ?? "") : "";
    return <CodeBlock text={code.replace(/\n$/, "")} label="Code" />;
  },
  table: ({ children }) => (
    <div className="chat-table" tabIndex={0}>
      <table>{children}</table>
    </div>
  ),
};

const COMPONENTS: Components = {
  ...BLOCKS,
  a: SafeLink,
  img: ({ src, alt }) => <SafeLink href={src}>[image{alt && `: ${alt}`}]</SafeLink>,
  var: ({ children }) =>
    typeof children === "string" && (
      <Suspense fallback={children}>
        <Formula source={children} />
      </Suspense>
    ),
  h1: "h3",
  h2: "h3",
};

/** Falls back to plain text, since deeply nested Markdown overflows the parser's stack. */
class TolerantMarkdown extends PureComponent<{ text: string }, { hasFailed: boolean }> {
  override state = { hasFailed: false };

  static getDerivedStateFromError() {
    return { hasFailed: true };
  }

  override render() {
    const { text } = this.props;
    if (this.state.hasFailed || text.length > MARKDOWN_MAX_CHARS || DEEP_NESTING.test(text)) return <p>{text}</p>;
    return (
      <ReactMarkdown remarkPlugins={PLUGINS} components={COMPONENTS}>
        {text}
      </ReactMarkdown>
    );
  }
}

export function Markdown({ text, isRaw }: { text: string; isRaw?: boolean }) {
  return (
    <div className="chat-markdown" dir="auto">
      {isRaw ? <p>{text}</p> : <TolerantMarkdown text={text} />}
    </div>
  );
}
