// A sunder client for Redis. It needs only Node.js.
const { once } = require("node:events");
const net = require("node:net");
const readline = require("node:readline");

class Refused extends Error {}
let socket, lines;

async function readLine() {
  const { value, done } = await lines.next();
  if (done) throw new Error("the connection has ended");
  return value;
}

async function ask(command) {
  socket.write(`${command}\r\n`);
  const line = await readLine();
  if (line.startsWith("-")) throw new Refused(line); // for example, on a replica
  return line.startsWith("$") && line !== "$-1" ? readLine() : null;
}

const operations = {
  async open({ node }) {
    socket = net.connect(node.port, node.address);
    await once(socket, "connect");
    lines = readline.createInterface({ input: socket, crlfDelay: Infinity })[Symbol.asyncIterator]();
  },
  close: () => void socket.destroy(),
  read: ({ key }) => ask(`GET ${key}`),
  write: ({ key, value }) => ask(`SET ${key} '${value}'`),
};

async function main() {
  console.log(JSON.stringify({ operations: ["read", "write"], port: 6379 }));
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    let answer;
    try {
      answer = { type: "ok", value: await operations[request.f](request) };
    } catch (error) {
      // Only a refusal proves that nothing has happened.
      answer = { type: error instanceof Refused ? "fail" : "info", error: error.message };
    }
    console.log(JSON.stringify({ id: request.id, ...answer }));
  }
  process.exit();
}

main();
