// Turns openrpc.json, the result of rpc.discover, into gossipd.d.ts. Besides all named types, that
// has Params["job.submit"], Results["train.status"], Errors["job_invalid"] and Events["train.round"].

import { readFileSync, writeFileSync } from "node:fs";
import { validateOpenRPCDocument } from "@open-rpc/schema-utils-js";
import { compile } from "json-schema-to-typescript";

const document = JSON.parse(readFileSync("openrpc.json", "utf8"));
const validity = validateOpenRPCDocument(document);
if (validity !== true) throw validity;

function objectOf(entries, required = entries.map(([key]) => key)) {
  return { type: "object", properties: Object.fromEntries(entries), required };
}

function paramsOf({ params }) {
  return objectOf(
    params.map(({ name, schema, description }) => [name, { ...schema, description }]),
    params.filter(({ required }) => required).map(({ name }) => name),
  );
}

const { methods, components } = document;
const tables = {
  Params: methods.map((method) => [method.name, paramsOf(method)]),
  Results: methods.map((method) => [method.name, method.result.schema]),
  Errors: Object.entries(components.errors).map(([kind, error]) => [kind, error.data]),
  Events: Object.entries(document["x-events"]),
};
const api = objectOf(
  Object.entries(tables).map(([title, entries]) => [title, { title, ...objectOf(entries) }]),
);

// The schemas allow the keys of later releases. The types do not, so that tsc finds a wrong key.
const types = await compile({ ...api, components }, "Api", { additionalProperties: false });
writeFileSync("gossipd.d.ts", types);
