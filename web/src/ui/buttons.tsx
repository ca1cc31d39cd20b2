import { LoaderCircle, type LucideIcon } from "lucide-react";
import type { ComponentProps, MouseEvent } from "react";

import { classNames } from "./classNames";

export interface ButtonLook {
  variant?: "primary" | "secondary" | "ghost" | "danger" | undefined;
  size?: "small" | undefined;
  icon?: LucideIcon | undefined;
}

type ButtonProps = ButtonLook & ComponentProps<"button"> & { busy?: boolean };

function ignoreClick(event: MouseEvent): void {
  event.preventDefault();
}

/** A button. While `busy` it ignores clicks but keeps the focus, which a disabled one would lose. */
export function Button({ variant = "secondary", size, icon: Icon, busy, className, children, ...props }: ButtonProps) {
  return (
    <button
      type="button"
      className={classNames("ui-button", className)}
      data-variant={variant}
      data-size={size}
      {...props}
      {...(busy && { "aria-disabled": true, "aria-busy": true, onClick: ignoreClick })}
    >
      {busy ? <LoaderCircle className="ui-spin" aria-hidden /> : Icon && <Icon aria-hidden />}
      {children}
    </button>
  );
}

export function LinkButton({
  variant = "secondary",
  size,
  icon: Icon,
  className,
  children,
  ...props
}: ButtonLook & ComponentProps<"a">) {
  return (
    <a className={classNames("ui-button", className)} data-variant={variant} data-size={size} {...props}>
      {Icon && <Icon aria-hidden />}
      {children}
    </a>
  );
}

export function IconButton({ label, className, ...props }: ButtonProps & { icon: LucideIcon; label: string }) {
  return (
    <Button
      variant="ghost"
      className={classNames("ui-icon-button", className)}
      aria-label={label}
      title={label}
      {...props}
    />
  );
}
