// The forms in which a value can be shown: text, JSON, YAML and hex.

import * as yaml from "../vendor/js-yaml.mjs";
import { hexOf, toEscaped, toHex, toPlainText, toText } from "./bytes.js";
import { indentedJson } from "./json.js";
import { decodeObject, isSecret, kindOf, withoutManagedFields, withoutSecrets } from "./kubernetes.js";

/**
 * @typedef {"Text" | "JSON" | "YAML" | "Hex"} Form
 * @typedef {{ secrets?: boolean, managedFields?: boolean }} Wanted the parts that show only on request
 * @typedef {object} Reading
 * @property {string} kind
 * @property {Form} best
 * @property {Partial<Record<Form, () => string>>} forms
 * @property {boolean} [isSecret]
 * @property {boolean} [hasManagedFields]
 */

/**
 * The syntax tree of YAML or JSON. Unlike loaded values, it keeps numbers as written and does not expand aliases.
 * @param {string} source
 */
function yamlTree(source) {
  try {
    return yaml.eventsToAst(yaml.parseEvents(source, {}), { source, schema: yaml.CORE_SCHEMA });
  } catch {
    return null;
  }
}

/** @param {string} json */
function jsonAsYaml(json) {
  const tree = yamlTree(json);
  if (!tree) return json;
  yaml.visit(tree, (node) => {
    node.style = node.kind === "scalar" ? yaml.SCALAR_STYLE_PLAIN : yaml.COLLECTION_STYLE_BLOCK;
  });
  return yaml.present(tree, { schema: yaml.DUMP_SCHEMA, lineWidth: -1 });
}

/** @param {string} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = bytes.slice(at, at + 16);
    const digits = Array.from(row, hexOf).join(" ").padEnd(47);
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits}  ${row.replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}

/** @param {string} json */
const visible = (json) =>
  json.replace(/[\x7f-\x9f\p{Cf}\p{Zl}\p{Zp}]/gu, (found) =>
    found.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`),
  );

/** @param {string} json */
const structured = (json) => ({ JSON: () => visible(json), YAML: () => jsonAsYaml(visible(json)) });

/**
 * What a value is, and its forms. They are functions because a large value takes a while.
 * @param {string} bytes
 * @param {Wanted} [wanted]
 * @returns {Reading}
 */
export function readValue(bytes, wanted = {}) {
  const [text, plain] = [toText(bytes), toPlainText(bytes)];
  const raw = { Text: () => plain ?? toEscaped(bytes, "\n\t"), Hex: () => hexDump(bytes) };
  const decoded = decodeObject(bytes);
  const json = decoded ? JSON.stringify(decoded, null, 2) : text && indentedJson(text);
  const object = decoded ?? (json ? JSON.parse(json) : null);
  const kind = kindOf(object);
  if (json && (decoded || kind)) {
    const isHidden = isSecret(object) && !wanted.secrets;
    const whole = isHidden ? JSON.stringify(withoutSecrets(object), null, 2) : json;
    const folded = withoutManagedFields(whole);
    return {
      kind: `Kubernetes ${kind ?? "object"}`,
      best: decoded ? "YAML" : "JSON",
      // The bytes themselves would give a Secret away.
      forms: { ...(!isHidden && raw), ...structured(wanted.managedFields ? whole : folded) },
      isSecret: isSecret(object),
      hasManagedFields: folded !== whole,
    };
  }
  if (json) {
    const forms = { ...raw, ...structured(json) };
    return /^[[{]/.test(json) ? { kind: "JSON", best: "JSON", forms } : { kind: "text", best: "Text", forms };
  }
  if (bytes.startsWith("k8s:enc:")) return { kind: "encrypted by Kubernetes", best: "Hex", forms: raw };
  if (bytes.startsWith("\0k8s")) return { kind: "compressed by Kubernetes", best: "Hex", forms: raw };
  if (text === null || bytes.includes("\0")) return { kind: "binary", best: "Hex", forms: raw };
  const root = plain?.includes("\n") ? yamlTree(plain)?.[0]?.contents : null;
  if (root && root.kind !== "scalar") return { kind: "YAML", best: "YAML", forms: { ...raw, YAML: raw.Text } };
  return { kind: plain === null ? "text with control characters" : "text", best: "Text", forms: raw };
}

/**
 * A value in one of its forms, for the clipboard. Text is exact where it can be, and hex has only the digits.
 * @param {string} bytes
 * @param {Form} form
 * @param {string} shown the whole value in that form
 * @returns {{ text: string, as: string }}
 */
export function copyOf(bytes, form, shown) {
  if (form === "Hex") return { text: toHex(bytes), as: "hex digits" };
  if (form !== "Text") return { text: shown, as: form };
  // Other programs end a pasted text at a zero byte.
  const exact = bytes.includes("\0") ? null : toText(bytes);
  return exact === null ? { text: shown, as: "escaped text" } : { text: exact, as: "text" };
}

/**
 * Two values in a common form, line by line comparable. Secrets are not hidden.
 * @param {string} before
 * @param {string} after
 */
export function comparable(before, after) {
  // Values that differ only in `managedFields`, or in their layout, are equal in the better forms.
  for (const managedFields of [false, true]) {
    const readings = [before, after].map((bytes) => readValue(bytes, { secrets: true, managedFields }));
    const best = readings[after ? 1 : 0].best;
    const isFolded = !managedFields && readings.some(({ hasManagedFields }) => hasManagedFields);
    for (const form of /** @type {Form[]} */ (isFolded ? [best] : [best, "Text"])) {
      const [old, now] = readings.map(({ forms }, at) => ([before, after][at] ? forms[form]?.() : ""));
      if (old !== undefined && now !== undefined && (old !== now || before === after)) return [old, now];
    }
  }
  return [toEscaped(before, "\n\t"), toEscaped(after, "\n\t")];
}
