// Connects to the nodes in KV_URLS with TLS, and leaves a node that fails or hangs.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:tls";
import { Etcd3 } from "etcd3";

const urls = process.env.KV_URLS;
if (!urls) throw new Error("set KV_URLS to the nodes' URLs, separated by commas");
const [ca, cert, key] = ["ca.crt", "app.crt", "app.key"].map((name) => readFileSync(name));

/**
 * Lets calls go to a node only while it completes TLS handshakes. Without this policy, the library would open a new
 * connection to a node that hangs, and a watch or a lease would wait there for ever.
 * @param {string} url
 */
function whileItAnswers(url) {
  const { hostname: host, port } = new URL(url);
  /** @type {Promise<unknown>} */
  let handshake;
  let validUntil = 0;
  return {
    /** @param {() => unknown} call */
    async execute(call) {
      if (Date.now() > validUntil) {
        const socket = connect({ host, port: Number(port), ca, cert, key });
        validUntil = Date.now() + 5000; // a failure is remembered for longer than a success
        handshake = once(socket, "secureConnect", { signal: AbortSignal.timeout(1000) })
          .then(() => (validUntil = Date.now() + 1000))
          .finally(() => socket.destroy());
      }
      await handshake; // if this fails, the library takes the next node
      return call();
    },
  };
}

export const client = new Etcd3({
  hosts: urls.split(","),
  credentials: { rootCertificate: ca, certChain: cert, privateKey: key },
  // @ts-expect-error: the library calls only `execute` of a policy
  faultHandling: { host: whileItAnswers },
  grpcOptions: { "grpc.keepalive_time_ms": 1000, "grpc.keepalive_timeout_ms": 2000 },
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 10_000 }),
});
