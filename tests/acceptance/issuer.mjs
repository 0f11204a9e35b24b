// An OIDC identity provider for tests, built on the OpenID-certified package oidc-provider. It has one
// client, for `nethical auth login`, and immediately logs in every visitor as NAME.
//
//   node issuer.mjs serve PORT NAME     prints "ready", and serves until standard input is closed
//   node issuer.mjs browse URL          completes a login like a browser, following redirects and forms
//
// Set NETHICAL_OIDC_PROVIDER to the directory that contains node_modules/oidc-provider.
import { createRequire } from 'node:module';
import { pathToFileURL } from 'node:url';

const [what, ...given] = process.argv.slice(2);
if (what === 'serve') await serve(Number(given[0]), given[1]);
else await browse(given[0]);

async function serve(port, name) {
  const near = createRequire(`${process.env.NETHICAL_OIDC_PROVIDER}/x.js`);
  const { default: Provider } = await import(pathToFileURL(near.resolve('oidc-provider')));
  const provider = new Provider(`http://127.0.0.1:${port}`, {
    clients: [{
      client_id: 'nethical-cli',
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      redirect_uris: ['http://localhost/callback'],
      response_types: ['code'],
      grant_types: ['authorization_code', 'refresh_token', 'urn:ietf:params:oauth:grant-type:device_code'],
    }],
    claims: { openid: ['sub', 'groups'] },
    conformIdTokenClaims: false,
    features: { deviceFlow: { enabled: true }, devInteractions: { enabled: false }, revocation: { enabled: true } },
    findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, groups: ['ops'] }) }),
    interactions: { url: (_, interaction) => `/interaction/${interaction.uid}` },
    // Token lifetimes are short so that a test can observe a refresh.
    ttl: { IdToken: 31, AccessToken: 31, DeviceCode: 60, AuthorizationCode: 60, Session: 600, Grant: 600, Interaction: 600, RefreshToken: 600 },
  });
  const serves = provider.callback();
  const { createServer } = await import('node:http');
  const server = createServer(async (request, response) => {
    if (!request.url.startsWith('/interaction/')) return serves(request, response);
    const { prompt, params, grantId } = await provider.interactionDetails(request, response);
    if (prompt.name === 'login') return provider.interactionFinished(request, response, { login: { accountId: name } });
    const grant = (grantId && await provider.Grant.find(grantId)) || new provider.Grant({ accountId: name, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    return provider.interactionFinished(request, response, { consent: { grantId: await grant.save() } });
  });
  server.listen(port, '127.0.0.1', () => console.log('ready'));
  process.stdin.resume().on('end', () => process.exit(0));
}

async function browse(first) {
  const cookies = new Map();
  let [url, form] = [new URL(first), undefined];
  for (let step = 0; step < 20; step += 1) {
    const sent = [...cookies].map(([name, value]) => `${name}=${value}`).join('; ');
    const headers = { cookie: sent, ...(form && { 'content-type': 'application/x-www-form-urlencoded' }) };
    const answer = await fetch(url, { method: form ? 'POST' : 'GET', body: form, headers, redirect: 'manual' });
    for (const cookie of answer.headers.getSetCookie()) {
      const [pair] = cookie.split(';');
      cookies.set(pair.slice(0, pair.indexOf('=')), pair.slice(pair.indexOf('=') + 1));
    }
    const next = answer.headers.get('location');
    const page = next ? '' : await answer.text();
    const action = page.match(/<form[^>]* action="([^"]+)"/)?.[1];
    if (!next && !action) return console.log(answer.status, page.replace(/<[^>]*>/g, ' ').replace(/\s+/g, ' ').slice(0, 300));
    form = next ? undefined : new URLSearchParams([...page.matchAll(/<input[^>]*>/g)].map(([input]) =>
      [input.match(/name="([^"]*)"/)?.[1], input.match(/value="([^"]*)"/)?.[1] ?? '']).filter(([name]) => name)).toString();
    url = new URL(next ?? action.replaceAll('&amp;', '&'), url);
  }
  throw new Error('the login did not finish within 20 requests');
}
