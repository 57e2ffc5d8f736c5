use std::{collections::HashMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{net::lookup_host, sync::watch, time::timeout};

/// A name whose addresses are known is asked again at each connect, but not waited for longer: a
/// resolver asks its second server only after seconds (resolv.conf(5)), and a cluster that has lost
/// its leader can't wait for that.
const KNOWN_WAIT: Duration = Duration::from_millis(100);

/// How long is waited for a name that was never resolved: less than the second that questions
/// between nodes may take, so that the reason is told. The resolver goes on, and the next connect
/// finds its answer.
const UNKNOWN_WAIT: Duration = Duration::from_millis(800);

/// Names that are remembered: more than the members of any cluster, old ones included.
const NAMES_MAX: usize = 1_000;

/// What the system's resolver said.
type Answer = Result<Vec<SocketAddr>, String>;

type Resolve = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// Where names lead, as the system's resolver says or last said. Clones are the same.
#[derive(Clone)]
pub(crate) struct Names {
    known: Arc<Mutex<HashMap<String, Name>>>,
    resolve: Arc<Resolve>,
}

#[derive(Default)]
struct Name {
    /// The last addresses that were found.
    last: Vec<SocketAddr>,
    /// The question under way, which all who want to know share: each occupies a thread until it is answered.
    asking: Option<watch::Receiver<Option<Answer>>>,
}

impl Default for Names {
    fn default() -> Self {
        Self::resolved_by(|name| async move { Ok(lookup_host(name).await?.collect()) }.boxed())
    }
}

impl fmt::Debug for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Names").finish_non_exhaustive()
    }
}

impl Names {
    fn resolved_by(
        resolve: impl Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self {
            known: Arc::default(),
            resolve: Arc::new(resolve),
        }
    }

    /// Where `address` (host:port) leads, at least one: as the resolver says now or, if it is late or fails, as it last
    /// said.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if it never said.
    pub(crate) async fn addresses(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (last, mut asking) = self.ask(address);
        let wait = match last.is_empty() {
            true => UNKNOWN_WAIT,
            false => KNOWN_WAIT,
        };
        let answered = timeout(wait, asking.wait_for(Option::is_some)).await;
        let why = match answered.map(|answer| answer.ok().and_then(|answer| answer.clone())) {
            Ok(Some(Ok(found))) if !found.is_empty() => return Ok(found),
            Ok(Some(Err(why))) => why,
            Ok(_) => "no address found".to_owned(),
            Err(_) => "the resolver does not respond".to_owned(),
        };
        if last.is_empty() {
            let why = format!("cannot resolve {address}: {why}");
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }
        Ok(last)
    }

    /// Asks the resolver, unless it is at it. What it last said, and where its answer will be.
    fn ask(&self, address: &str) -> (Vec<SocketAddr>, watch::Receiver<Option<Answer>>) {
        let mut known = self.known.lock();
        if known.len() >= NAMES_MAX {
            known.retain(|_, name| name.asking.is_some());
        }
        let name = known.entry(address.to_owned()).or_default();
        if let Some(asking) = &name.asking {
            return (name.last.clone(), asking.clone());
        }
        let (answer, asking) = watch::channel(None);
        name.asking = Some(asking.clone());
        let last = name.last.clone();
        drop(known);
        let (names, address) = (self.clone(), address.to_owned());
        // Whoever asked may give up before the resolver does.
        tokio::spawn(async move {
            let found = (names.resolve)(address.clone()).await;
            if let Some(name) = names.known.lock().get_mut(&address) {
                name.asking = None;
                if let Ok(found) = &found
                    && !found.is_empty()
                {
                    name.last.clone_from(found);
                }
            }
            answer.send_replace(Some(found.map_err(|error| error.to_string())));
        });
        (last, asking)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use tokio::time::{Instant, sleep};

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![([10, 0, 0, 1], port).into()]
    }

    /// The first answer comes at once, all later ones never: the first server of the resolver has died.
    #[tokio::test(start_paused = true)]
    async fn a_silent_resolver_holds_nobody_up_who_was_there_before() {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = asked.clone();
        let names = Names::resolved_by(move |_| match counted.fetch_add(1, Ordering::Relaxed) {
            0 => async { Ok(at(1)) }.boxed(),
            _ => pending().boxed(),
        });
        assert_eq!(names.addresses("b:1").await.expect("it resolves"), at(1));
        let begun = Instant::now();
        for _ in 0..5 {
            assert_eq!(names.addresses("b:1").await.expect("it did"), at(1));
        }
        assert_eq!(begun.elapsed(), KNOWN_WAIT * 5);
        let questions = asked.load(Ordering::Relaxed);
        assert_eq!(questions, 2, "one question at a time holds one thread");
    }

    /// Forming takes as long as the resolver needs for its second server, and not for ever.
    #[tokio::test(start_paused = true)]
    async fn an_answer_that_comes_after_everybody_gave_up_is_found_by_the_next() {
        let names = Names::resolved_by(|_| {
            async {
                sleep(Duration::from_secs(5)).await;
                Ok(at(1))
            }
            .boxed()
        });
        let begun = Instant::now();
        let found = loop {
            match names.addresses("b:1").await {
                Ok(found) => break found,
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::NotFound),
            }
        };
        assert_eq!((found, begun.elapsed().as_secs()), (at(1), 5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_that_leads_elsewhere_now_is_followed() {
        let asked = AtomicUsize::new(0);
        let names = Names::resolved_by(move |_| {
            let answer = match asked.fetch_add(1, Ordering::Relaxed) {
                0 => Ok(at(1)),
                1 => Err(io::Error::other("no such name")),
                _ => Ok(at(2)),
            };
            async { answer }.boxed()
        });
        for expected in [at(1), at(1), at(2)] {
            assert_eq!(names.addresses("b:1").await.expect("known"), expected);
        }
    }
}
