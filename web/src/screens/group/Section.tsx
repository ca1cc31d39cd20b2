import { type ReactNode, useEffect, useRef } from "react";
import { useRoute } from "../../app/router";

/** Marks a part of a tab, which the link `#/group/NAME` scrolls to. */
export function Section({ name, children }: { name: string; children: ReactNode }) {
  const element = useRef<HTMLDivElement>(null);
  const isTarget = useRoute().parts[0] === name;
  useEffect(() => {
    if (isTarget) element.current?.scrollIntoView();
  }, [isTarget]);
  return (
    <div ref={element} className="group-section">
      {children}
    </div>
  );
}
