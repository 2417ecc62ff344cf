// Fit a linear model together with peer.py, through /average: node build/average.js DATA_DIR
import { request } from "node:http";
import { buffer } from "node:stream/consumers";
import type { Params, Results } from "./gossipd.js";

const socketPath = `${process.argv[2]}/control.sock`;

type Answer = { status?: number; body: Buffer };
type Mean = { value: number[]; number: number; peers: string[] };

/** Send a request to the daemon. */
function send(method: string, path: string, type = "", body = Buffer.alloc(0)): Promise<Answer> {
  const headers = { "Content-Type": type, "Content-Length": body.length };
  return new Promise((resolve, reject) => {
    const sent = request({ socketPath, path, method, headers, agent: false }, (answer) =>
      buffer(answer).then((data) => resolve({ status: answer.statusCode, body: data }), reject),
    );
    sent.on("error", reject).end(body);
  });
}

/** Call a method of the control API, with the types from rpc.discover. */
async function call<M extends keyof Results>(method: M, params: Params[M]): Promise<Results[M]> {
  const body = Buffer.from(JSON.stringify({ jsonrpc: "2.0", id: 1, method, params }));
  const answer = JSON.parse((await send("POST", "/rpc", "application/json", body)).body.toString());
  if (answer.error) throw new Error(answer.error.message);
  return answer.result;
}

/** Read a safetensors file: the length of a JSON header in 8 bytes, the header, and the numbers. */
function readMean({ status, body }: Answer): Mean {
  if (status !== 200) throw new Error(body.toString());
  const start = 8 + Number(body.readBigUInt64LE());
  const { __metadata__: metadata, value } = JSON.parse(body.toString("utf8", 8, start));
  return {
    value: Array.from({ length: value.shape[0] }, (_, at) => body.readDoubleLE(start + 8 * at)),
    number: Number(metadata.number),
    peers: JSON.parse(metadata.peers),
  };
}

/** Return the last mean of a key, or nothing if it has had none. */
async function lastMean(key: string): Promise<Mean | undefined> {
  const answer = await send("GET", `/average?${new URLSearchParams({ key })}`);
  return answer.status === 204 ? undefined : readMean(answer);
}

/** Return the weighted mean of a vector that was trained from the mean number `after`, or nothing
 * if the others have gone on meanwhile. */
async function average(vector: number[], key: string, weight: number, after: number) {
  const data = Buffer.from(Float64Array.from(vector).buffer);
  const value = { dtype: "F64", shape: [vector.length], data_offsets: [0, data.length] };
  const header = Buffer.from(JSON.stringify({ value }));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));

  const query = new URLSearchParams({ key, weight: `${weight}`, after: `${after}`, keep: "true" });
  const file = Buffer.concat([length, header, data]);
  const answer = await send("POST", `/average?${query}`, "application/octet-stream", file);
  const why = answer.status === 422 && JSON.parse(answer.body.toString()).error.data.why;
  return why === "late" ? undefined : readMean(answer);
}

// The truth is y = 2a - 3b + 1. In this owner's records b is always 0, so it cannot learn -3 alone.
const records = [-2, -1, 0, 1, 2].map((a) => ({ x: [a, 0, 1], y: 2 * a + 1 }));
const key = "plane";
let mean = (await lastMean(key)) ?? { value: [0, 0, 0], number: 0, peers: [] };
while (mean.number < 30) {
  let weights = mean.value;
  for (const { x, y } of records) {
    const error = x.reduce((sum, value, index) => sum + value * weights[index], -y);
    weights = weights.map((weight, index) => weight - 0.1 * error * x[index]);
  }
  const next = await average(weights, key, records.length, mean.number);
  mean = next ?? (await lastMean(key)) ?? mean;
  console.error(`round ${mean.number}`);
}
const { name } = await call("node.info", {});
console.log(JSON.stringify({ name, peers: mean.peers, weights: mean.value }));
