// The request loop of the Node.js drivers; libraries.py describes the protocol.
const readline = require("node:readline");

exports.serve = async (driver) => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [operation, ...args] = JSON.parse(line);
    try {
      console.log(JSON.stringify({ result: await driver[operation](...args) }));
    } catch (error) {
      console.log(JSON.stringify({ error: String(error) }));
    }
  }
  process.exit();
};

// Like Promise.all, but leaves no command in flight when one fails.
exports.all = async (promises) => {
  await Promise.allSettled(promises);
  return Promise.all(promises);
};
