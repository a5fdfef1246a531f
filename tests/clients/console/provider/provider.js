// An OpenID Connect provider (oidc-provider), and a reverse proxy in front of the consoles. Both use TLS.
// The argument is JSON: { port, pem, clients, users, proxy: { port, targets } }.
// `users` has the groups of each user, and any password is right. A user whose name is in FAULTS gets a faulty ID token.
const { generateKeyPairSync, sign } = require("node:crypto");
const { readFileSync } = require("node:fs");
const http = require("node:http");
const https = require("node:https");
const { text } = require("node:stream/consumers");
const { pathToFileURL } = require("node:url");

const { port, pem, clients, users, proxy } = JSON.parse(process.argv[2]);
const tls = { key: readFileSync(pem), cert: readFileSync(pem) };
const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
const key = newKey();

const FAULTS = {
  "wrong-nonce": { nonce: "of another sign-in" },
  "wrong-audience": { aud: "another client" },
  "wrong-issuer": { iss: "https://another.invalid" },
  "wrong-signature": {},
  expired: { iat: 1_700_000_000, exp: 1_700_000_600 },
  overage: { _claim_names: { groups: "src1" } },
  // Not a fault: it shows that the others are refused for their claims, and it has groups in the token, as with Entra ID.
  "groups-in-token": { groups: users.many },
  // No fault either: its tokens expire soon.
  get brief() {
    return { exp: Date.now() / 1000 + 4 };
  },
};

function withFault(token) {
  const [header, payload] = token.split(".");
  const claims = JSON.parse(Buffer.from(payload, "base64url"));
  if (!Object.hasOwn(FAULTS, claims.sub)) return token;
  const signed = `${header}.${Buffer.from(JSON.stringify({ ...claims, ...FAULTS[claims.sub] })).toString("base64url")}`;
  return `${signed}.${sign("sha256", Buffer.from(signed), claims.sub === "wrong-signature" ? newKey() : key).toString("base64url")}`;
}

const FORM = `<!doctype html><title>Provider</title><form method="post">
<label>Account <input name="account"></label><button>Continue</button></form>`;

async function startProvider() {
  const { Provider } = await import(pathToFileURL(require.resolve("oidc-provider")));
  const provider = new Provider(`https://localhost:${port}`, {
    clients,
    jwks: { keys: [key.export({ format: "jwk" })] },
    cookies: { keys: ["only for tests"] },
    issueRefreshToken: (_, client) => client.grantTypeAllowed("refresh_token"),
    pkce: { required: () => true },
    // The provider gives these only at its UserInfo endpoint.
    claims: { openid: ["sub"], profile: ["groups"], email: ["email"] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: users[sub], email: `${sub}@example.com` }) }),
    // The library's own pages load fonts from the internet.
    features: { devInteractions: { enabled: false }, rpInitiatedLogout: { logoutSource: (context) => (context.body = "Sign out?") } },
    renderError: (context, error) => (context.body = error),
  });
  provider.use(async (context, next) => {
    await next();
    if (context.body?.sub === "no-user-info") Object.assign(context, { status: 403, body: { error: "insufficient_scope" } });
    if (context.body?.id_token) context.body.id_token = withFault(context.body.id_token);
  });
  const serve = provider.callback();
  return https.createServer(tls, async (request, response) => {
    if (!request.url.startsWith("/interaction/")) return serve(request, response);
    if (request.method === "GET") return response.setHeader("content-type", "text/html").end(FORM);
    const accountId = new URLSearchParams(await text(request)).get("account");
    if (accountId === "locked") return provider.interactionFinished(request, response, { error: "access_denied" });
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
  });
}

/** Sends each request to the next broker. Like nginx by default, it replaces `Host` and adds no header. */
function startProxy() {
  let count = 0;
  return https.createServer({ ...tls, maxHeaderSize: 8192 }, (request, response) => {
    const target = proxy.targets[count++ % proxy.targets.length];
    const options = { host: "127.0.0.1", port: target, method: request.method, path: request.url, agent: false };
    const passed = http.request({ ...options, headers: { ...request.headers, host: `localhost:${target}` } }, (received) => {
      received.pipe(response.writeHead(received.statusCode, received.headers));
    });
    request.pipe(passed.on("error", () => response.destroy()));
  });
}

const listen = (server, at) => new Promise((done) => server.listen(at, "127.0.0.1", done));

async function main() {
  await listen(await startProvider(), port);
  if (proxy) await listen(startProxy(), proxy.port);
  console.log("ready");
}

main();
