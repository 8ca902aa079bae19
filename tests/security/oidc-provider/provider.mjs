// An OpenID provider on loopback: node provider.mjs PORT CLIENT_SECRET REDIRECT_URL ACCOUNTS_FILE
//
// The file has the claims of each account. `login_hint` selects the account of a login, and `account` that of a token for
// client credentials. Each start creates a new signing key.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import Provider from "oidc-provider";

const [port, secret, redirectUrl, accountsFile] = process.argv.slice(2);
const claimsOf = (account) => JSON.parse(readFileSync(accountsFile))[account];
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: "chronik", client_secret: secret, redirect_uris: [redirectUrl], grant_types: ["authorization_code", "client_credentials"] }],
  jwks: { keys: [key] },
  cookies: { keys: [randomUUID()] },
  pkce: { required: () => true },
  // These are in UserInfo, and not in the ID token.
  claims: { openid: ["sub"], profile: ["preferred_username", "groups"], email: ["email"] },
  findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, ...claimsOf(accountId) }) }),
  extraTokenClaims: (context) => claimsOf(context.oidc.body.account ?? "service"),
  features: {
    devInteractions: { enabled: false },
    clientCredentials: { enabled: true },
    resourceIndicators: {
      defaultResource: (context) => (context.oidc.params.grant_type === "client_credentials" ? "urn:kafka" : undefined),
      getResourceServerInfo: () => ({ scope: "", audience: "kafka", accessTokenFormat: "jwt" }),
    },
  },
});

provider.use(async (context, next) => {
  if (!context.path.startsWith("/interaction/")) return next();
  const { params } = await provider.interactionDetails(context.req, context.res);
  const login = { accountId: params.login_hint };
  const grant = new provider.Grant({ ...login, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  context.redirect(await provider.interactionResult(context.req, context.res, { login, consent: { grantId: await grant.save() } }));
});
provider.listen(port, "127.0.0.1");
