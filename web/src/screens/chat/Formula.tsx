// Typesets TeX as MathML. It is loaded with the first formula. Temml builds elements, so no markup is parsed.

import { useLayoutEffect, useRef } from "react";
import temml from "temml";

import "temml/dist/Temml-Local.css";

const SIZE_MAX_EM_AND_PT: [number, number] = [10, 100];

/** `source` includes its delimiters. It is shown as it is if it has an error. */
export default function Formula({ source }: { source: string }) {
  const container = useRef<HTMLSpanElement>(null);
  const displayMode = /^(\$\$|\\\[)/.test(source);
  useLayoutEffect(() => {
    if (!container.current) return;
    const delimiterLength = displayMode || source.startsWith("\\") ? 2 : 1;
    const math = document.createElementNS("http://www.w3.org/1998/Math/MathML", "math");
    if (displayMode) math.setAttribute("display", "block");
    try {
      temml.render(source.slice(delimiterLength, -delimiterLength), math, {
        displayMode,
        throwOnError: true,
        maxSize: SIZE_MAX_EM_AND_PT,
        macros: { "\\pmb": "\\boldsymbol" }, // Temml's own needs a style attribute, which the page's policy forbids.
      });
      container.current.replaceChildren(math);
    } catch {
      container.current.replaceChildren(source);
    }
  }, [source, displayMode]);
  return <span ref={container} className="chat-formula" data-display={displayMode} />;
}
