// Kubernetes objects as its API server stores them: `k8s\0`, then the protobuf message `runtime.Unknown`. The field
// numbers are those of `generated.proto` in k8s.io/apimachinery and k8s.io/api.

import { decodeMessage, fieldOf, fieldsOf } from "./protobuf.js";

/** @typedef {import("./protobuf.js").Schema} Schema */

const MAGIC = "k8s\0";

/** @type {Schema} */
const METADATA = {
  1: ["name", "text"], 2: ["generateName", "text"], 3: ["namespace", "text"], 4: ["selfLink", "text"],
  5: ["uid", "text"], 6: ["resourceVersion", "text"], 7: ["generation"], 8: ["creationTimestamp", "time"],
  9: ["deletionTimestamp", "time"], 10: ["deletionGracePeriodSeconds"], 11: ["labels", "map"],
  12: ["annotations", "map"], 14: ["finalizers[]", "text"],
  13: ["ownerReferences[]", {
    1: ["kind"], 3: ["name"], 4: ["uid"], 5: ["apiVersion"], 6: ["controller", "bool"],
    7: ["blockOwnerDeletion", "bool"],
  }],
  17: ["managedFields[]", {
    1: ["manager"], 2: ["operation"], 3: ["apiVersion"], 4: ["time", "time"], 6: ["fieldsType"],
    7: ["fieldsV1", { 1: ["raw", "text"] }], 8: ["subresource"],
  }],
};

/** @type {Schema} */
const CONTAINER = {
  1: ["name"], 2: ["image"], 3: ["command[]", "text"], 4: ["args[]", "text"], 5: ["workingDir"],
  6: ["ports[]", { 1: ["name"], 2: ["hostPort"], 3: ["containerPort"], 4: ["protocol"] }],
  7: ["env[]", { 1: ["name"], 2: ["value", "text"] }], 8: ["resources", {}], 14: ["imagePullPolicy"],
};

/** @type {Schema} */
const POD_SPEC = {
  1: ["volumes[]", { 1: ["name"] }], 2: ["containers[]", CONTAINER], 3: ["restartPolicy"],
  4: ["terminationGracePeriodSeconds"], 6: ["dnsPolicy"], 7: ["nodeSelector", "map"], 8: ["serviceAccountName"],
  10: ["nodeName"], 19: ["schedulerName"], 20: ["initContainers[]", CONTAINER],
};

/** @type {Schema} */
const SPEC_AND_STATUS = { 2: ["spec", {}], 3: ["status", {}] };

/** @type {Schema} */
const WORKLOAD = {
  ...SPEC_AND_STATUS,
  2: ["spec", {
    1: ["replicas"], 2: ["selector", { 1: ["matchLabels", "map"] }],
    3: ["template", { 1: ["metadata", METADATA], 2: ["spec", POD_SPEC] }],
  }],
};

/** @type {Record<string, Schema>} The fields beside `metadata` of common kinds. */
const KINDS = {
  "v1 ConfigMap": { 2: ["data", "map"], 3: ["binaryData", "map"], 4: ["immutable", "bool"] },
  "v1 Secret": { 2: ["data", "map"], 3: ["type"], 5: ["immutable", "bool"] },
  "v1 Namespace": { 2: ["spec", { 1: ["finalizers[]"] }], 3: ["status", { 1: ["phase"] }] },
  "v1 Node": SPEC_AND_STATUS,
  "v1 Pod": {
    2: ["spec", POD_SPEC],
    3: ["status", {
      1: ["phase"], 2: ["conditions[]", { 1: ["type"], 2: ["status"] }], 5: ["hostIP"], 6: ["podIP"],
      7: ["startTime", "time"],
    }],
  },
  "v1 Service": {
    ...SPEC_AND_STATUS,
    2: ["spec", {
      1: ["ports[]", { 1: ["name"], 2: ["protocol"], 3: ["port"] }], 2: ["selector", "map"], 3: ["clusterIP"],
      4: ["type"],
    }],
  },
  "apps/v1 Deployment": WORKLOAD,
  "apps/v1 ReplicaSet": WORKLOAD,
  "apps/v1 StatefulSet": WORKLOAD,
  "coordination.k8s.io/v1 Lease": {
    2: ["spec", {
      1: ["holderIdentity"], 2: ["leaseDurationSeconds"], 3: ["acquireTime", "time"], 4: ["renewTime", "time"],
      5: ["leaseTransitions"],
    }],
  },
};

/**
 * The object in a value; `null` if it holds none.
 * @param {string} bytes
 * @returns {Record<string, unknown> | null}
 */
export function kubernetesObject(bytes) {
  const envelope = bytes.startsWith(MAGIC) ? fieldsOf(bytes.slice(MAGIC.length)) : null;
  const [type, body] = [1, 2].map((number) => fieldOf(envelope, number));
  if (typeof type !== "string" || typeof body !== "string") return null;
  const [typeFields, bodyFields] = [fieldsOf(type), fieldsOf(body)];
  if (!typeFields || !bodyFields) return null;
  const head = decodeMessage(typeFields, { 1: ["apiVersion", "text"], 2: ["kind", "text"] });
  const schema = KINDS[`${head.apiVersion} ${head.kind}`];
  return { ...head, ...decodeMessage(bodyFields, { 1: ["metadata", METADATA], ...schema }) };
}
