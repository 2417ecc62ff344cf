// Fit a linear model together with peer.py, through POST /average: node build/average.js DATA_DIR
import { request } from "node:http";
import { buffer } from "node:stream/consumers";
import type { Params, Results } from "./gossipd.js";

const socketPath = `${process.argv[2]}/control.sock`;

/** Send a request to the daemon, and return the body of its answer. */
function post(path: string, type: string, body: Buffer): Promise<Buffer> {
  const headers = { "Content-Type": type, "Content-Length": body.length };
  return new Promise((resolve, reject) => {
    const sent = request({ socketPath, path, method: "POST", headers, agent: false }, (answer) =>
      buffer(answer).then(
        (data) => (answer.statusCode === 200 ? resolve(data) : reject(new Error(data.toString()))),
        reject,
      ),
    );
    sent.on("error", reject).end(body);
  });
}

/** Call a method of the control API, with the types from rpc.discover. */
async function call<M extends keyof Results>(method: M, params: Params[M]): Promise<Results[M]> {
  const body = Buffer.from(JSON.stringify({ jsonrpc: "2.0", id: 1, method, params }));
  const answer = JSON.parse((await post("/rpc", "application/json", body)).toString());
  if (answer.error) throw new Error(answer.error.message);
  return answer.result;
}

/** Return the weighted mean of a vector, and the names of the members in it. */
async function average(vector: number[], key: string, weight: number) {
  // A safetensors file: the length of a JSON header in 8 bytes, the header, and the numbers.
  const data = Buffer.from(Float64Array.from(vector).buffer);
  const value = { dtype: "F64", shape: [vector.length], data_offsets: [0, data.length] };
  const header = Buffer.from(JSON.stringify({ value }));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));

  const path = `/average?${new URLSearchParams({ key, weight: String(weight) })}`;
  const file = await post(path, "application/octet-stream", Buffer.concat([length, header, data]));
  const start = 8 + Number(file.readBigUInt64LE());
  const peers: string[] = JSON.parse(JSON.parse(file.toString("utf8", 8, start)).__metadata__.peers);
  return { mean: vector.map((_, index) => file.readDoubleLE(start + 8 * index)), peers };
}

// The truth is y = 2a - 3b + 1. In this owner's records b is always 0, so it cannot learn -3 alone.
const records = [-2, -1, 0, 1, 2].map((a) => ({ x: [a, 0, 1], y: 2 * a + 1 }));
let weights = [0, 0, 0];
let peers: string[] = [];
for (let round = 0; round < 30; round++) {
  for (const { x, y } of records) {
    const error = x.reduce((sum, value, index) => sum + value * weights[index], -y);
    weights = weights.map((weight, index) => weight - 0.1 * error * x[index]);
  }
  ({ mean: weights, peers } = await average(weights, "plane", records.length));
}
const { name } = await call("node.info", {});
console.log(JSON.stringify({ name, peers, weights }));
