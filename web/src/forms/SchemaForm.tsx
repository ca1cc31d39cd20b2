/** A form for all settings of a run. It shows a few first, together with each one that is set or has an error. */

import { ChevronDown, ChevronUp } from "lucide-react";
import { useState } from "react";

import { Button, Input, Loaded, Stack } from "../ui";
import { type Kind, type Property, type Settings, updated, useFormDescription } from "./schema";
import { SettingField } from "./SettingField";
import "./forms.css";

interface Props {
  kind: Kind;
  values: Settings;
  onChange: (values: Settings) => void;
  first: readonly string[];
  hidden?: readonly string[];
  errors?: Record<string, string>;
}

export function SchemaForm(props: Props) {
  const description = useFormDescription();
  return (
    <Loaded resource={description}>
      {({ schemas }) => <Fields {...props} properties={schemas[props.kind].properties} />}
    </Loaded>
  );
}

function Fields({
  properties,
  values,
  onChange,
  first,
  hidden = [],
  errors = {},
}: Props & { properties: Record<string, Property> }) {
  const [isOpen, setOpen] = useState(false);
  const [search, setSearch] = useState("");
  const [lastEdited, setLastEdited] = useState(""); // A field must not vanish while it is being emptied.
  const entries = Object.entries(properties).filter(([name]) => name !== "kind" && !hidden.includes(name));
  const main = first.flatMap((name) => entries.filter(([other]) => other === name));
  const others = entries.filter(([name]) => !first.includes(name));
  const notable = others.filter(([name]) => name in values || name in errors || name === lastEdited);
  const isMatch = ([name, property]: [string, Property]) =>
    name in errors ||
    [name, property.title, property.description, ...(property["x-aliases"] ?? [])]
      .join(" ")
      .toLowerCase()
      .includes(search.trim().toLowerCase());
  const matches = others.filter(isMatch);
  const groups = [...new Set(matches.map(([, property]) => property["x-group"]))];

  const fields = (list: [string, Property][]) => (
    <div className="forms-fields">
      {list.map(([name, property]) => (
        <SettingField
          key={name}
          name={name}
          property={property}
          value={values[name]}
          error={errors[name]}
          onChange={(value) => {
            setLastEdited(isOpen ? "" : name);
            onChange(updated(values, { [name]: value }));
          }}
        />
      ))}
    </div>
  );
  return (
    <Stack gap={4}>
      {fields(isOpen ? main : [...main, ...notable])}
      <div className="forms-more">
        <Button icon={isOpen ? ChevronUp : ChevronDown} aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          All settings
        </Button>
        {isOpen && (
          <Input
            type="search"
            aria-label="Find a setting"
            placeholder="Find a setting"
            value={search}
            onChange={(event) => setSearch(event.target.value)}
          />
        )}
      </div>
      {isOpen &&
        groups.map((group) => (
          <fieldset key={group} className="forms-group">
            <legend>{group}</legend>
            {fields(matches.filter(([, property]) => property["x-group"] === group))}
          </fieldset>
        ))}
      {isOpen && !groups.length && (
        <p className="muted">{main.some(isMatch) ? "That setting is above." : "No setting matches."}</p>
      )}
    </Stack>
  );
}
