// The application shell: navigation, sign-in and node status banners.

import { get, getGlobal, problemOf, downSince, hasSignInEnded } from './api.js';
import './focus.js';
import { live, staleFor, useLive } from './live.js';
import { clusterName, otherNodes } from './nodes.js';
import { Fault, Field, ManualLink, dialog, notice, withCode } from './parts.js';
import { Losses, hasFailures, loadActivity } from './pages/activity.js';
import { clusterConcerns } from './pages/health.js';
import { OverviewPage } from './pages/overview.js';
import { route, to } from './route.js';
import { sentence, span } from './text.js';
import { forgetToken, needsToken, signIn, token } from './token.js';
import { html, render, signal, useEffect, useLayoutEffect, useState } from './ui.js';

/** @typedef {import('./types.js').Cluster} Cluster */

/** The navigation labels. @type {Record<string, string>} */
const NAMES = {
  '': 'Overview',
  queues: 'Queues',
  failed: 'Failed',
  search: 'Search',
  busy: 'Running',
  schedules: 'Schedules',
  cluster: 'Cluster',
};

/** Prefetched after the first render, so that they still open if the node goes down. */
const lazyPages = signal(/** @type {Record<string, any>} */ ({}));
const loadError = signal(/** @type {import('./api.js').Problem | undefined} */ (undefined));

let isLoading = false;

async function loadPages() {
  if (isLoading) return;
  isLoading = true;
  const pages = [
    import('./pages/queue.js'),
    import('./pages/busy.js'),
    import('./pages/schedules.js'),
    import('./pages/queues.js'),
    import('./pages/message.js'),
    import('./pages/cluster.js'),
    import('./pages/names.js'),
    import('./pages/search.js'),
    import('./pages/failed_queues.js'),
    import('./pages/find.js'),
    import('./pages/outgoing.js'),
    import('./shortcuts.js'),
  ];
  try {
    lazyPages.value = Object.assign({}, ...(await Promise.all(pages)));
  } catch (error) {
    loadError.value = problemOf(error);
  }
}

/** Renders the lazy page `its` with the other props. @param {{its: string, title: string}} props */
function Lazy({ its, title, ...props }) {
  const Loaded = lazyPages.value[its];
  useEffect(() => void loadPages(), []);
  if (Loaded) return html`<${Loaded} ...${props} />`;
  return html`<h1>${title}</h1><${Fault} problem=${loadError.value} again=${() => location.reload()} />`;
}

/** @param {{cluster?: Cluster, problem?: import('./api.js').Problem, activity?: import('./pages/activity.js').Activity}} props `problem` concerns `cluster`. */
function Page({ cluster, problem, activity }) {
  const [page, ...rest] = route.value.path;
  const [name] = rest;
  if (page === undefined)
    return html`<${OverviewPage} activity=${activity} cluster=${cluster} isClusterStale=${Boolean(problem)} Names=${lazyPages.value.JobNames} />`;
  if (page === 'failed') return html`<${Lazy} its="FailedQueuesPage" title="Failed jobs" />`;
  if (page === 'find') return html`<${Lazy} its="FindPage" title="Find" cluster=${cluster} />`;
  if (page === 'search') return html`<${Lazy} its="SearchAllPage" title="Search" cluster=${cluster} />`;
  if (page === 'queues' && name === undefined) return html`<${Lazy} its="QueuesPage" title="Queues" />`;
  if (page === 'queues')
    return html`<${Lazy} key=${name} its="QueuePage" title=${name} name=${name} rest=${rest.slice(1)} cluster=${cluster} />`;
  if (page === 'messages' && name)
    return html`<${Lazy} key=${name} its="MessageByIdPage" title="Job" id=${name} cluster=${cluster} />`;
  if (page === 'busy') return html`<${Lazy} its="BusyPage" title="Running" cluster=${cluster} />`;
  if (page === 'schedules') return html`<${Lazy} its="SchedulesPage" title="Schedules" />`;
  if (page === 'cluster')
    return html`<${Lazy} its="ClusterPage" title="Cluster" cluster=${cluster} problem=${problem} />`;
  return html`<h1>Page not found</h1><p><a href=${to(['queues'])}>All queues</a></p>`;
}

function TokenPage() {
  const [text, setText] = useState('');
  const enter = (/** @type {Event} */ event) => {
    event.preventDefault();
    signIn(text.trim());
  };
  return html`<h1>Sign in</h1>
    <p>This cluster requires an API token${token.value && '. The token you entered is invalid or has expired'}.</p>
    <form class="narrow" onSubmit=${enter}>
      <${Field} label="API token" hint="The dashboard’s tabs share the token, until you close the last one.">
        <input type="password" required autocomplete="off" autofocus value=${text}
          pattern="\\s*[!-~]+\\s*" title="A token has only ASCII characters. Remove any quotation marks."
          onInput=${(/** @type {any} */ event) => setText(event.target.value)} />
      <//>
      <button class="first">Sign in</button>
    </form>
    <p>An administrator can create a token with <code>trellis token create</code>.</p>`;
}

/** @param {{cluster?: Cluster}} props */
function Others({ cluster }) {
  const others = cluster ? otherNodes(cluster) : [];
  if (others.length === 0) return null;
  const links = others.map(({ name, href }) => html` <a href=${href}>${name}</a>`);
  return html`<span class="others">Switch to another node:${links}</span>`;
}

/** @param {{cluster?: Cluster, problem?: import('./api.js').Problem}} props */
function Banner({ cluster, problem }) {
  const age = staleFor.value === undefined ? '' : ` Showing data from up to ${span(staleFor.value)} ago.`;
  if (downSince.value) {
    return html`<div class="trouble bad" role="alert">
      <strong>${cluster?.node ?? 'This node'} is not responding.</strong>${age} <${Others} cluster=${cluster} />
    </div>`;
  }
  if (hasSignInEnded.value) {
    return html`<div class="trouble" role="alert">
      <strong>Your sign-in has ended.</strong>${' '}
      <button type="button" class="small" onClick=${() => location.reload()}>Reload to sign in</button>
    </div>`;
  }
  if (cluster && !cluster.ready) {
    return html`<div class="trouble" role="alert">
      <strong>${cluster.node} is not ready.</strong> ${withCode(cluster.not_ready.map(sentence).join(' '))}${age}
      <${ManualLink} page="docs/operations/troubleshooting.md">Troubleshooting<//> <${Others} cluster=${cluster} />
    </div>`;
  }
  if (cluster && (!cluster.leader || problem)) {
    return html`<div class="trouble" role="alert">
      <strong>${cluster.leader ? problem?.title : 'A leader election is in progress'}.</strong> No data is lost.${age}
    </div>`;
  }
  return age && html`<div class="trouble" role="alert"><strong>This page is out of date.</strong>${age}</div>`;
}

function LiveButton() {
  const isStale = staleFor.value !== undefined || hasSignInEnded.value;
  const outage = downSince.value ? 'Offline' : isStale ? 'Stale' : '';
  return html`<button type="button" class=${outage ? 'small live bad' : 'small live'} aria-pressed=${live.value}
    title=${live.value ? 'Refreshing every 2 s' : 'Automatic refresh is off'}
    onClick=${() => (live.value = !live.value)}>${live.value ? outage || 'Live' : 'Paused'}</button>`;
}

function App() {
  const { data, problem } = useLive(
    (stop) => /** @type {Promise<Cluster | undefined>} */ (getGlobal('/cluster', { signal: stop, patience: 5_000 })),
    'cluster',
    { every: 3_000 },
  );
  const polled = useLive(async (stop) => (needsToken.value ? undefined : loadActivity(stop)), 'activity', {
    every: 5_000,
  });
  const activity = polled.data;
  // A proxy may refuse only some requests, so the pages disappear only if it also refuses this one.
  useEffect(() => void (hasSignInEnded.value && polled.again()), [hasSignInEnded.value]);
  useEffect(() => {
    if (live.value) return undefined;
    // A paused page must still notice that its token has been revoked. `request` acts on the refusal.
    const timer = setInterval(() => get('/queues?limit=1').catch(() => {}), 5_000);
    return () => clearInterval(timer);
  }, [live.value]);
  const isSignedIn = !needsToken.value && polled.problem?.code !== 'sign_in_ended';
  const { OutgoingBanner } = lazyPages.value;
  const open = dialog.value;
  const path = route.value.path;
  const at = path[0] === 'find' ? 'search' : (path[0] ?? '');
  useLayoutEffect(() => {
    document.title = [...path.slice(1).reverse(), NAMES[at] ?? 'Queues', clusterName(data), 'Trellis']
      .filter(Boolean)
      .join(' · ');
  }, [path.join('/'), clusterName(data)]);
  useLayoutEffect(() => {
    // Navigation may have removed the focused element.
    if (document.activeElement === document.body) document.getElementById('main')?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path.join('/')]);
  /** @type {Record<string, boolean>} */
  const needsAttention = {
    cluster: clusterConcerns(data).length > 0,
    failed: hasFailures(activity?.trend),
  };
  const link = (/** @type {string} */ page, /** @type {string} */ text) =>
    html`<a href=${to([page])} aria-current=${at === page ? 'page' : undefined}
      ...${needsAttention[page] ? { class: 'marked', title: 'Needs attention' } : {}}>${text}</a>`;
  return html`<a class="skip" href="#main" onClick=${skip}>Skip to content</a>
    <header>
      <a class="brand" href=${to([])}><img src="dashboard/icon.svg" alt="" width="20" height="20" />Trellis</a>
      <nav>${Object.entries(NAMES).map(([page, name]) => link(page, name))}</nav>
      <span class="node" title="The cluster, and the node serving this page"><strong>${clusterName(data)}</strong> ${data?.node}</span>
      <${ManualLink}>Manual<//>
      ${token.value && html`<button type="button" class="small" onClick=${forgetToken}>Forget token</button>`}
      <${LiveButton} />
    </header>
    <${Banner} cluster=${data} problem=${problem} />
    <${Losses} activity=${activity} />
    ${isSignedIn && OutgoingBanner && html`<${OutgoingBanner} />`}
    <main id="main" tabindex="-1">
      ${needsToken.value && html`<${TokenPage} />`}
      ${isSignedIn && html`<${Page} cluster=${data} problem=${problem} activity=${activity} />`}
      ${isSignedIn && open && html`<${open.View} key=${open.key} ...${open.props} />`}
    </main>
    <div class="said" role="status">${withCode(notice.value)}</div>`;
}

/** Moves the focus directly, because the router owns the URL fragment. */
function skip(/** @type {Event} */ event) {
  event.preventDefault();
  document.getElementById('main')?.focus();
}

/** Nothing that was read with one token remains when it is forgotten or refused. */
function Session() {
  const key = `${needsToken.value} ${token.value}`;
  useLayoutEffect(() => {
    dialog.value = undefined;
    notice.value = '';
  }, [key]);
  return html`<${App} key=${key} />`;
}

render(html`<${Session} />`, document.body);
setTimeout(loadPages, 500);
