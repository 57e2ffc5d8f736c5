// The frame around every page: where one can go, which node answers, and what is wrong with it.

import { ask, askOfAll, problemOf, setToken, silentSince, token, tokenWanted } from './api.js';
import { live, useLive } from './live.js';
import { Act, Fault, Field, said, say } from './parts.js';
import { ClusterPage, elsewhere } from './pages/cluster.js';
import { QueuesPage } from './pages/queues.js';
import { route, to } from './route.js';
import { span } from './text.js';
import { html, render, signal, useEffect, useState } from './ui.js';

/** @typedef {import('./types.js').Cluster} Cluster */

/** What the navigation calls each page. @type {Record<string, string>} */
const NAMES = { queues: 'Queues', busy: 'In flight', schedules: 'Schedules', cluster: 'Cluster' };

/** Pages that come after the first look, also unasked: a node that goes down later takes none of them along. */
const later = signal(/** @type {Record<string, any>} */ ({}));
const lost = signal(/** @type {import('./api.js').Problem | undefined} */ (undefined));

let isLoading = false;

async function loadLater() {
  if (isLoading) return;
  isLoading = true;
  const pages = [import('./pages/queue.js'), import('./pages/busy.js'), import('./pages/schedules.js'), import('./pages/new_queue.js'), import('./pages/message.js')];
  try {
    later.value = Object.assign({}, ...(await Promise.all(pages)));
  } catch (error) {
    lost.value = problemOf(error);
  }
}

/** One of those. @param {{its: string, title: string}} props What else there is goes on to it. */
function Later({ its, title, ...props }) {
  const Its = later.value[its];
  useEffect(() => void loadLater(), []);
  if (Its) return html`<${Its} ...${props} />`;
  return html`<h1>${title}</h1><${Fault} problem=${lost.value} again=${() => location.reload()} />`;
}

/** @param {{cluster?: Cluster}} props */
function Page({ cluster }) {
  const [page, ...rest] = route.value.path;
  const [name] = rest;
  if (page === undefined || (page === 'queues' && name === undefined)) return html`<${QueuesPage} NewQueue=${later.value.NewQueue} />`;
  if (page === 'queues') return html`<${Later} key=${name} its="QueuePage" title=${name} name=${name} rest=${rest.slice(1)} cluster=${cluster} />`;
  if (page === 'messages' && name) return html`<${Later} key=${name} its="MessageByIdPage" title="Message" id=${name} cluster=${cluster} />`;
  if (page === 'busy') return html`<${Later} its="BusyPage" title="In flight" cluster=${cluster} />`;
  if (page === 'schedules') return html`<${Later} its="SchedulesPage" title="Schedules" />`;
  if (page === 'cluster') return html`<${ClusterPage} cluster=${cluster} />`;
  return html`<h1>Page not found</h1><p><a href=${to(['queues'])}>All queues</a></p>`;
}

function TokenPage() {
  const [text, setText] = useState('');
  const enter = (/** @type {Event} */ event) => {
    event.preventDefault();
    setToken(text.trim());
  };
  return html`<h1>Sign in</h1>
    <p>This cluster requires an API token${token.value && '. The token you entered is invalid or has expired'}.</p>
    <form class="narrow" onSubmit=${enter}>
      <${Field} label="API token" hint="The token is stored only in this tab, until you close it.">
        <input type="password" required autocomplete="off" autofocus value=${text}
          onInput=${(/** @type {any} */ event) => setText(event.target.value)} />
      <//>
      <button class="first">Sign in</button>
    </form>
    <p>An administrator can create a token with <code>POST /v1/tokens</code> or <code>trellis token create</code>.</p>`;
}

/** @param {{cluster?: Cluster}} props */
function Others({ cluster }) {
  const others = cluster ? elsewhere(cluster) : [];
  if (others.length === 0) return null;
  const links = others.map(({ name, href }) => html` <a href=${href}>${name}</a>`);
  return html`<span class="others">Switch to another node:${links}</span>`;
}

/** @param {{cluster?: Cluster, problem?: import('./api.js').Problem}} props */
function Trouble({ cluster, problem }) {
  // Seconds pass, though no answer comes.
  const [, tick] = useState(0);
  const since = silentSince.value;
  useEffect(() => {
    if (!since) return undefined;
    const timer = setInterval(() => tick((n) => n + 1), 1_000);
    return () => clearInterval(timer);
  }, [since]);
  if (since) {
    const name = cluster?.node ?? 'This node';
    const long = span((Date.now() - since) / 1_000);
    return html`<div class="trouble bad" role="alert">
      <strong>${name} is not responding.</strong> Showing data from ${long} ago. <${Others} cluster=${cluster} />
    </div>`;
  }
  if (!cluster) return null;
  if (!cluster.ready) {
    return html`<div class="trouble" role="alert">
      <strong>${cluster.node} is not ready.</strong> ${cluster.not_ready.join('; ')}. <${Others} cluster=${cluster} />
    </div>`;
  }
  if (!cluster.leader || problem) {
    return html`<div class="trouble" role="alert">
      <strong>${cluster.leader ? problem?.title : 'A leader election is in progress'}.</strong> No data is lost.
    </div>`;
  }
  return null;
}

/** That webhooks and schedules stand still, and the way to let them go on. */
function Outgoing() {
  const { data, again } = useLive(
    (stop) => /** @type {Promise<import('./types.js').Outgoing | undefined>} */ (askOfAll('/outgoing', { signal: stop })),
    'outgoing',
    { every: 15_000 },
  );
  if (!data || data.state === 'on') return null;
  const resume = async () => {
    try {
      await ask('POST', '/outgoing/resume');
      say('Resumed webhooks and schedules');
    } catch (error) {
      say(`${problemOf(error).title}. ${problemOf(error).detail}`);
    }
    again();
  };
  return html`<div class="trouble" role="alert">
    <strong>Webhooks and schedules are paused.</strong> ${data.state === 'restored'
      ? 'This cluster was restored or recovered. If this is a drill, keep them paused: they would reach the real receivers.'
      : 'They were paused manually.'} <${Act} kind="small" queue="*" does=${resume}>Resume webhooks and schedules<//>
  </div>`;
}

function App() {
  const { data, problem } = useLive(
    (stop) => /** @type {Promise<Cluster | undefined>} */ (askOfAll('/cluster', { signal: stop, patience: 5_000 })),
    'cluster',
    { every: 3_000 },
  );
  const path = route.value.path;
  const at = path[0] ?? 'queues';
  useEffect(() => {
    document.title = [...path.slice(1).reverse(), NAMES[at] ?? 'Queues', 'Trellis'].join(' · ');
    // What had the focus may be gone with the last page.
    if (document.activeElement === document.body) document.getElementById('main')?.focus();
  }, [path.join('/')]);
  const link = (/** @type {string} */ page, /** @type {string} */ text) =>
    html`<a href=${to([page])} aria-current=${at === page ? 'page' : undefined}>${text}</a>`;
  return html`<a class="skip" href="#main" onClick=${skip}>Skip to content</a>
    <header>
      <a class="brand" href=${to(['queues'])}><img src="dashboard/icon.svg" alt="" width="20" height="20" />Trellis</a>
      <nav>${Object.entries(NAMES).map(([page, name]) => link(page, name))}</nav>
      <span class="node" title="The node serving this page">${data?.node}</span>
      ${token.value && html`<button type="button" class="small" onClick=${() => setToken('')}>Forget token</button>`}
      <button type="button" class="small live" aria-pressed=${live.value}
        title=${live.value ? 'Refreshing every 2 s' : 'Automatic refresh is off'}
        onClick=${() => (live.value = !live.value)}>${live.value ? 'Live' : 'Paused'}</button>
    </header>
    <${Trouble} cluster=${data} problem=${problem} />
    <${Outgoing} />
    <main id="main" tabindex="-1">${tokenWanted.value ? html`<${TokenPage} />` : html`<${Page} cluster=${data} />`}</main>
    <div class="said" role="status">${said.value}</div>`;
}

/** The # of the address is taken. */
function skip(/** @type {Event} */ event) {
  event.preventDefault();
  document.getElementById('main')?.focus();
}

render(html`<${App} />`, document.body);
setTimeout(loadLater, 500);
