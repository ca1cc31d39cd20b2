// Shows the guides and the reference of the installed release.

import { type ReactNode, useEffect, useRef } from "react";
import ReactMarkdown from "react-markdown";
import remarkGfm from "remark-gfm";

import { type Schemas, useResource } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { Card, ErrorNotice, Loading, Page, Select } from "../../ui";
import { BLOCKS } from "../chat/Markdown";
import "../chat/chat.css";
import "./manual.css";

type ManualPage = Schemas["ManualPage"];

const SECTIONS = { guides: "Guides", reference: "Reference" };

export default function ManualScreen() {
  const { parts, query } = useRoute();
  const { data, error } = useResource("/v1/studio/manual", { query: parts.length ? { page: parts.join("/") } : {} });
  return (
    <Page title="Manual" actions={data && <Contents manual={data} />}>
      <ErrorNotice error={error} />
      {data ? <Article manual={data} anchor={query.get("section")} /> : !error && <Loading />}
    </Page>
  );
}

function Contents({ manual }: { manual: ManualPage }) {
  return (
    <Select aria-label="Page" value={manual.page} onChange={(event) => navigate(`/manual/${event.target.value}`)}>
      {Object.entries(SECTIONS).map(([folder, label]) => (
        <optgroup key={folder} label={label}>
          {Object.entries(manual.titles)
            .filter(([path]) => path.startsWith(folder))
            .map(([path, title]) => (
              <option key={path} value={path}>
                {title}
              </option>
            ))}
        </optgroup>
      ))}
    </Select>
  );
}

function Article({ manual, anchor }: { manual: ManualPage; anchor: string | null }) {
  const article = useRef<HTMLElement>(null);
  useEffect(() => {
    const headings = [...(article.current?.querySelectorAll("h2, h3, h4") ?? [])];
    headings.find((heading) => anchorOf(heading.textContent) === anchor)?.scrollIntoView();
  }, [manual, anchor]);
  return (
    <Card>
      <article ref={article} className="manual-text">
        <ReactMarkdown
          remarkPlugins={[remarkGfm]}
          disallowedElements={["img"]}
          skipHtml
          components={{ ...BLOCKS, h1: "h2", a: (props) => <ManualLink {...props} manual={manual} /> }}
        >
          {manual.markdown.replaceAll("<br>", " ")}
        </ReactMarkdown>
      </article>
    </Card>
  );
}

function anchorOf(heading: string): string {
  return heading
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");
}

/** A link to a file outside the manual leaves only its text. */
function ManualLink({ manual, href = "", children }: { manual: ManualPage; href?: string; children?: ReactNode }) {
  const url = new URL(href, `${location.origin}/${manual.page}`);
  if (url.origin !== location.origin)
    return (
      <a href={url.href} target="_blank" rel="noopener noreferrer">
        {children}
      </a>
    );
  if (!Object.hasOwn(manual.titles, url.pathname.slice(1))) return children;
  return <a href={`#/manual${url.pathname}${url.hash.replace("#", "?section=")}`}>{children}</a>;
}
