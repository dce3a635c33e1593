// Kubernetes objects as its API server stores them: built-in kinds as `k8s\0` and the protobuf message
// `runtime.Unknown`, custom resources as JSON.

import { toText } from "./bytes.js";
import { indentedJson } from "./json.js";
import { KINDS, MESSAGES } from "./kubernetes-fields.js";
import { decodeMessage, fieldOf, fieldsOf, integerOf, schemasOf, textOf } from "./protobuf.js";

/** @typedef {Record<string, any>} KubernetesObject */

const MAGIC = "k8s\0";
const SECRET_IN_PROTOBUF = `${MAGIC}\n\x0c\n\x02v1\x12\x06Secret`;
/** `/registry/secrets/NAMESPACE/NAME`, below any prefix. */
const SECRET_KEY = /^\/.+\/secrets\/[^/]+\/[^/]+$/;
const HIDDEN = "(hidden)";

/** @type {Record<string, import("./protobuf.js").Reader>} The messages that Kubernetes shows as one value. */
const READERS = {
  time(fields) {
    const fraction = `.${String(Number(fieldOf(fields, 2) ?? 0)).padStart(9, "0")}`.replace(/\.?0+$/, "");
    return new Date(Number(fieldOf(fields, 1)) * 1000).toJSON()?.replace(".000", fraction) ?? undefined;
  },
  quantity: (fields) => textOf(fieldOf(fields, 1)),
  intOrText(fields) {
    const number = fieldOf(fields, 2);
    return fieldOf(fields, 1) === 1n || typeof number !== "bigint" ? textOf(fieldOf(fields, 3)) : integerOf(number);
  },
  json(fields) {
    const bytes = String(fieldOf(fields, 1) ?? "");
    const json = indentedJson(toText(bytes) ?? "");
    return json ? JSON.parse(json) : textOf(bytes);
  },
};

const SCHEMAS = schemasOf({ ...MESSAGES, ...KINDS }, READERS);

/**
 * The object in a value in protobuf; `null` if it holds none.
 * @param {string} bytes
 * @returns {KubernetesObject | null}
 */
export function decodeObject(bytes) {
  const envelope = bytes.startsWith(MAGIC) ? fieldsOf(bytes.slice(MAGIC.length)) : null;
  const [type, body] = [1, 2].map((number) => fieldOf(envelope, number));
  if (typeof type !== "string" || typeof body !== "string") return null;
  const [typeFields, bodyFields] = [fieldsOf(type), fieldsOf(body)];
  if (!typeFields || !bodyFields) return null;
  const head = decodeMessage(typeFields, SCHEMAS.TypeMeta);
  const schema = new Map([...SCHEMAS.AnyKind, ...(SCHEMAS[`${head.apiVersion} ${head.kind}`] ?? [])]);
  return { ...head, ...decodeMessage(bodyFields, schema) };
}

/**
 * The kind of an object; `null` for other JSON.
 * @param {any} json
 * @returns {string | null}
 */
export function kindOf(json) {
  const isObject = typeof json?.apiVersion === "string" && typeof json.kind === "string";
  return isObject && /^\w{1,63}$/.test(json.kind) ? json.kind : null;
}

/** @param {KubernetesObject} object */
export const isSecret = ({ apiVersion, kind }) => apiVersion === "v1" && kind === "Secret";

/**
 * For lists, which have only a piece of each value.
 * @param {string} key
 * @param {string} piece
 */
export const mayBeSecret = (key, piece) =>
  SECRET_KEY.test(key) || piece.startsWith(SECRET_IN_PROTOBUF) || /"kind": ?"Secret"/.test(piece);

/**
 * A Secret with the names of its entries, but not their values. Annotations are hidden too, because `kubectl apply`
 * and other tools keep a copy of the data there.
 * @param {KubernetesObject} secret
 */
export function withoutSecrets(secret) {
  const hidden = (/** @type {unknown} */ entries) =>
    entries && typeof entries === "object"
      ? Object.fromEntries(Object.keys(entries).map((name) => [name, HIDDEN]))
      : entries && HIDDEN;
  const { metadata, data, stringData } = secret;
  return {
    ...secret,
    metadata: metadata?.annotations ? { ...metadata, annotations: hidden(metadata.annotations) } : metadata,
    data: hidden(data),
    stringData: hidden(stringData),
  };
}

/**
 * An object without `metadata.managedFields`, as `kubectl get` prints it. This cuts lines, so that numbers stay exact.
 * @param {string} json indented by two blanks
 */
export function withoutManagedFields(json) {
  return json.replace(/\n {2}"metadata": \{\n[^]*?\n {2}\}/, (metadata) =>
    metadata.replace(/\n {4}"managedFields": \[\n[^]*?\n {4}\],?/, "").replace(/,(\n {2}\})$/, "$1"),
  );
}
