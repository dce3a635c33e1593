// The forms in which a value can be shown: text, JSON, YAML and hex.

import * as yaml from "../vendor/js-yaml.mjs";
import { hexOf, toEscaped, toPlainText, toText } from "./bytes.js";
import { kubernetesObject } from "./kubernetes.js";

/**
 * @typedef {"Text" | "JSON" | "YAML" | "Hex"} Form
 * @typedef {{ kind: string, best: Form, forms: Partial<Record<Form, () => string>> }} Reading
 */

/** Deeper JSON is shown as text: its indentation would grow with the square of its size. */
const DEPTH_MAX = 64;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/**
 * Indents JSON token by token, because `JSON.parse` would round large numbers and reorder keys. `null` if it
 * is no JSON.
 * @param {string} text
 */
export function indentedJson(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  const indent = (/** @type {string} */ token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (depth > DEPTH_MAX) throw new RangeError("too deep");
    if (token === "{" || token === "[" || token === ",") return token + line();
    return token === "}" || token === "]" ? line() + token : token === ":" ? ": " : token;
  };
  try {
    JSON.parse(text);
    return text.match(JSON_TOKEN)?.map(indent).join("") ?? null;
  } catch {
    return null;
  }
}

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

/**
 * What a value is, and its forms. They are functions because a large value takes a while.
 * @param {string} bytes
 * @returns {Reading}
 */
export function readValue(bytes) {
  const [text, plain] = [toText(bytes), toPlainText(bytes)];
  const raw = { Text: () => plain ?? toEscaped(bytes, "\n\t"), Hex: () => hexDump(bytes) };
  const object = kubernetesObject(bytes);
  const json = object ? JSON.stringify(object, null, 2) : text && indentedJson(text);
  if (json) {
    const forms = { ...raw, JSON: () => visible(json), YAML: () => jsonAsYaml(visible(json)) };
    if (object) return { kind: `Kubernetes ${object.kind ?? "object"}`, best: "YAML", forms };
    return /^[[{]/.test(json) ? { kind: "JSON", best: "JSON", forms } : { kind: "text", best: "Text", forms };
  }
  if (bytes.startsWith("k8s:enc:")) return { kind: "encrypted by Kubernetes", best: "Hex", forms: raw };
  if (text === null || bytes.includes("\0")) return { kind: "binary", best: "Hex", forms: raw };
  const root = plain?.includes("\n") ? yamlTree(plain)?.[0]?.contents : null;
  if (root && root.kind !== "scalar") return { kind: "YAML", best: "YAML", forms: { ...raw, YAML: raw.Text } };
  return { kind: plain === null ? "text with control characters" : "text", best: "Text", forms: raw };
}

/**
 * Two values in a common form, line by line comparable.
 * @param {string} before
 * @param {string} after
 */
export function comparable(before, after) {
  const readings = [readValue(before), readValue(after)];
  const best = readings[after ? 1 : 0].best;
  const inForm = (/** @type {Form} */ form) =>
    readings.map(({ forms }, at) => ([before, after][at] ? forms[form]?.() : ""));
  // Values that differ only in their layout are equal in the better forms.
  for (const form of /** @type {Form[]} */ ([best, "Text"])) {
    const [old, now] = inForm(form);
    if (old !== undefined && now !== undefined && (old !== now || before === after)) return [old, now];
  }
  return [toEscaped(before, "\n\t"), toEscaped(after, "\n\t")];
}
