// The identity provider of the tests: `node server.mjs SETTINGS`. It listens on a free port of loopback, and prints
// its issuer. Its login form takes any password. Each line of JSON on its input changes the settings.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import process from "node:process";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";

import Provider from "oidc-provider";

const HOUR = 3600;
const LOGIN_FORM = '<!doctype html><title>Provider</title><form method="post"><input name="login"><button>Continue';

const settings = JSON.parse(process.argv[2]);
const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;

function findAccount(_context, accountId) {
  const claims = settings.accounts[accountId];
  return claims && { accountId, claims: () => ({ sub: accountId, ...claims }) };
}

/** The library keeps sessions and tokens outside the provider, so a new one with another key still knows them. */
function providerWithNewKey() {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  return new Provider(issuer, {
    clients: [{ ...settings.client, grant_types: ["authorization_code", "refresh_token"] }],
    jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid: randomUUID() }] },
    cookies: { keys: ["only for tests"] },
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    rotateRefreshToken: true,
    ttl: { AccessToken: HOUR, Grant: HOUR, IdToken: HOUR, Interaction: HOUR, RefreshToken: HOUR, Session: HOUR },
    findAccount,
  });
}

let provider = providerWithNewKey();

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") return response.setHeader("Content-Type", "text/html").end(LOGIN_FORM);
  const accountId = new URLSearchParams(await text(request)).get("login");
  if (!settings.accounts[accountId]) return provider.interactionFinished(request, response, { error: "access_denied" });
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  return provider.interactionFinished(request, response, result);
}

server.on("request", (request, response) =>
  request.url.startsWith("/interaction/") ? interact(request, response) : provider.callback()(request, response),
);
console.log(issuer);

for await (const line of createInterface({ input: process.stdin })) {
  const { changesKey, ...changes } = JSON.parse(line);
  Object.assign(settings, changes);
  if (changesKey) provider = providerWithNewKey();
  console.log("done");
}
process.exit();
