import { ArrowLeft, ChevronRight } from "lucide-react";
import { type ComponentProps, type ReactNode, useId } from "react";

import { classNames } from "./classNames";

interface SectionProps {
  title?: ReactNode;
  description?: ReactNode;
  actions?: ReactNode;
  className?: string;
  children?: ReactNode;
}

type BoxProps = ComponentProps<"div"> & { gap?: 1 | 2 | 3 | 4 | 5 | 6 };

const space = (step: number) => `var(--space-${String(step)})`;

/** A screen's heading and content. With `fill`, it is a flex column of the window's full width and height. */
export function Page({
  title,
  description,
  actions,
  back,
  fill,
  className,
  children,
}: SectionProps & { back?: { href: string; label: string }; fill?: boolean }) {
  return (
    <div className={classNames("ui-page", fill && "ui-page-fill", className)}>
      <header className="ui-heading">
        <div>
          {back && (
            <a className="ui-back" href={back.href}>
              <ArrowLeft aria-hidden />
              {back.label}
            </a>
          )}
          <h1>{title}</h1>
          {description && <div className="muted">{description}</div>}
        </div>
        {actions && <Row>{actions}</Row>}
      </header>
      {children}
    </div>
  );
}

export function Card({
  title,
  description,
  actions,
  flush,
  className,
  children,
  id,
}: SectionProps & { flush?: boolean; id?: string }) {
  const titleId = useId();
  return (
    <section
      id={id}
      className={classNames("ui-card", flush && "ui-card-flush", className)}
      aria-labelledby={title ? titleId : undefined}
    >
      {(title ?? actions) && (
        <header className="ui-heading">
          <div>
            {title && <h2 id={titleId}>{title}</h2>}
            {description && <div className="muted small">{description}</div>}
          </div>
          {actions && <Row>{actions}</Row>}
        </header>
      )}
      {children}
    </section>
  );
}

export function Stack({ gap = 4, className, ...props }: BoxProps) {
  return <div className={classNames("ui-stack", className)} style={{ gap: space(gap) }} {...props} />;
}

export function Row({ gap = 2, justify, className, ...props }: BoxProps & { justify?: "between" | "end" }) {
  return (
    <div className={classNames("ui-row", className)} data-justify={justify} style={{ gap: space(gap) }} {...props} />
  );
}

/** Lays out as many equal columns of at least `min` pixels as fit. */
export function Grid({ gap = 4, min = 240, className, ...props }: BoxProps & { min?: number }) {
  const gridTemplateColumns = `repeat(auto-fit, minmax(min(${String(min)}px, 100%), 1fr))`;
  return (
    <div className={classNames("ui-grid", className)} style={{ gap: space(gap), gridTemplateColumns }} {...props} />
  );
}

/** Shows `aside` in a sticky side column, or below the content in a narrow window. */
export function Split({ aside, children }: { aside: ReactNode; children: ReactNode }) {
  return (
    <div className="ui-split">
      <Stack>{children}</Stack>
      <Stack className="ui-split-aside">{aside}</Stack>
    </div>
  );
}

export function Disclosure({ summary, children, ...props }: ComponentProps<"details"> & { summary: ReactNode }) {
  return (
    <details className="ui-disclosure" {...props}>
      <summary>
        <ChevronRight aria-hidden />
        {summary}
      </summary>
      <div>{children}</div>
    </details>
  );
}
