//! What the binary does for a standby cluster: it runs the link, and pauses the parts that would act as the primary.
//!
//! A cluster without a link pays a few lookups for each change of its metadata.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use klamm_broker::server::Observer;
use klamm_client::Options;
use klamm_consensus::standby::{generation, is_standby, link, pending_probe};
use klamm_http::{ListWork, PlatformService};
use klamm_protocol::Str;
use klamm_storage::sys::{Fs, RealFs};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tower::ServiceExt;

use crate::primary_hold::PrimaryHold;
use crate::process::link_thread::LinkThread;

/// In the folder of SQL's state, the file with the generation that the state is from.
const GENERATION_FILE: &str = "generation";

const PAUSED: &str = "paused until a failover, as the cluster is a standby";
const HELD: &str = "paused until the cluster is confirmed as the primary: see `klamm standby`";

/// Whether the cluster is a standby, and its generation. A part's memory is valid only while both stay the same.
type ClusterRole = (bool, u64);

fn role(observer: &Observer) -> ClusterRole {
    let image = observer.image();
    (is_standby(&image), generation(&image))
}

/// Returns once `read` gives another value than `known`.
async fn changed<T: PartialEq>(observer: &Observer, known: &T, read: impl Fn(&Observer) -> T) {
    let mut changes = observer.changes();
    while read(observer) == *known {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// A task that ends cleanly when it is told to.
pub(crate) struct StoppableTask(oneshot::Sender<()>, JoinHandle<()>);

impl StoppableTask {
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        run: impl FnOnce(oneshot::Receiver<()>) -> F,
    ) -> StoppableTask {
        let (stop, stopped) = oneshot::channel();
        StoppableTask(stop, tokio::spawn(run(stopped)))
    }

    pub(crate) async fn stop(self) {
        drop(self.0);
        drop(self.1.await);
    }
}

/// The definition of the link, if this broker has to run it.
fn link_to_run(observer: &Observer) -> Option<Str> {
    let definition = link(&observer.image())?.clone();
    observer.standing().1.then_some(definition)
}

/// The probe of the way back, if this broker has to respond to it.
fn probe_to_run(observer: &Observer) -> Option<Str> {
    let probe = pending_probe(&observer.image())?.clone();
    observer.standing().1.then_some(probe)
}

/// Responds to each probe of the way back, until the future is dropped.
async fn respond_to_probes(observer: Observer, options: Options) -> Infallible {
    loop {
        let probe = probe_to_run(&observer);
        let definition = link(&observer.image()).cloned();
        let options = options.clone();
        let _running = probe.clone().map(|probe| {
            LinkThread::spawn(async move || {
                if let Err(error) =
                    klamm_mirror_shell::respond_to_probe(options, &probe, definition.as_deref()).await
                {
                    tracing::warn!("a probe of the standby's link gets no response: {error}");
                }
            })
        });
        changed(&observer, &probe, probe_to_run).await;
    }
}

/// Runs the cluster's link whenever this broker has the lowest id. Calls `on_new_role` after each change of the role.
pub(crate) fn keep_link(
    observer: Observer,
    options: Options,
    on_new_role: impl Fn() + Send + 'static,
) -> StoppableTask {
    StoppableTask::spawn(|mut stopped| async move {
        let (mut running, mut known) = (None::<LinkThread>, (None::<Str>, role(&observer)));
        let read = |observer: &Observer| (link_to_run(observer), role(observer));
        let mut probes = Box::pin(respond_to_probes(observer.clone(), options.clone()));
        loop {
            let is_stopped = tokio::select! {
                () = changed(&observer, &known, read) => false,
                never = &mut probes => match never {},
                _ = &mut stopped => true,
            };
            let before = std::mem::replace(&mut known, read(&observer));
            if before.1 != known.1 {
                on_new_role();
            }
            if is_stopped || before.0 != known.0 {
                if let Some(link) = running.take() {
                    link.stop().await;
                }
                if is_stopped {
                    return;
                }
                running =
                    (known.0.clone()).map(|definition| start_link(&observer, options.clone(), definition));
            }
        }
    })
}

fn start_link(observer: &Observer, options: Options, definition: Str) -> LinkThread {
    let config = observer.standing().0;
    let audit_topic = config.values.find("klamm.audit.topic").0;
    let local_topics = Vec::from_iter(audit_topic.map(str::to_owned));
    LinkThread::spawn(async move || klamm_mirror_shell::run_link(options, &definition, local_topics).await)
}

/// What decides whether a part runs, and whether it has to start anew.
#[derive(Clone, Copy, PartialEq)]
struct PartRole {
    /// Why it does not run.
    pause: Option<&'static str>,
    generation: u64,
}

/// Reads the [`PartRole`]. Only a part that writes outside the cluster has a hold.
#[derive(Clone)]
pub(crate) struct RoleSource {
    pub observer: Observer,
    pub hold: Option<PrimaryHold>,
}

impl RoleSource {
    fn read(&self) -> PartRole {
        let image = self.observer.image();
        let pause = if is_standby(&image) {
            Some(PAUSED)
        } else {
            (self.hold.as_ref()).and_then(|hold| hold.applies(&image).then_some(HELD))
        };
        PartRole {
            pause,
            generation: generation(&image),
        }
    }

    /// Returns once the role differs from `known`.
    async fn changed(&mut self, known: PartRole) {
        while self.read() == known {
            let before = self.clone();
            let metadata = changed(&before.observer, &known, |_| before.read());
            match &mut self.hold {
                Some(hold) => tokio::select! {
                    () = metadata => {}
                    () = hold.changed() => {}
                },
                None => metadata.await,
            }
        }
    }
}

/// The running instance of a part, without its `stop`.
struct PartInstance {
    router: Router,
    work: ListWork,
    close: Option<Box<dyn FnOnce() + Send>>,
}

type SharedInstance = Arc<Mutex<Option<PartInstance>>>;

fn with_instance<T>(shared: &SharedInstance, read: impl FnOnce(&mut Option<PartInstance>) -> T) -> T {
    read(&mut shared.lock().unwrap_or_else(PoisonError::into_inner))
}

fn close(shared: &SharedInstance) {
    if let Some(close) = with_instance(shared, |instance| instance.as_mut()?.close.take()) {
        close();
    }
}

/// Wraps a part, so that it runs only while the cluster is no standby, and no hold applies. After a failover it starts anew, as its
/// topics may have been truncated. For the same reason, its files in `state_dir` are removed then.
pub(crate) fn paused_in_standby(
    mut source: RoleSource,
    state_dir: Option<std::path::PathBuf>,
    start: impl Fn() -> PlatformService + Send + 'static,
) -> PlatformService {
    let (mut known, shared) = (source.read(), SharedInstance::default());
    let routed_source = source.clone();
    // In a pause, the first instance only lends its name and limits, and is stopped at once.
    let first = start_in(&shared, known, state_dir.as_deref(), &start);
    let (refuse, routed, watched, closed) = (first.refuse, shared.clone(), shared.clone(), shared.clone());
    let router = Router::new().fallback(move |request: Request| {
        let router = with_instance(&routed, |instance| Some(instance.as_ref()?.router.clone()));
        let pause = router.is_none().then(|| routed_source.read().pause).flatten();
        async move {
            let Some(router) = router else {
                return refuse(
                    StatusCode::SERVICE_UNAVAILABLE,
                    pause.unwrap_or("starting or stopping"),
                );
            };
            let Ok(response) = router.oneshot(request).await;
            response
        }
    });
    let mut stop = Some(first.stop);
    let task = StoppableTask::spawn(|mut stopped| async move {
        loop {
            let is_stopped = known.pause.is_none()
                && tokio::select! {
                    () = source.changed(known) => false,
                    _ = &mut stopped => true,
                };
            close(&shared);
            with_instance(&shared, Option::take);
            if let Some(stop) = stop.take() {
                stop.await;
            }
            known = source.read();
            while known.pause.is_some() && !is_stopped {
                tokio::select! {
                    () = source.changed(known) => known = source.read(),
                    _ = &mut stopped => return,
                }
            }
            if is_stopped {
                return;
            }
            stop = Some(start_in(&shared, known, state_dir.as_deref(), &start).stop);
        }
    });
    PlatformService {
        name: first.name,
        refuse,
        limits: first.limits,
        probes: first.probes,
        open_token: None,
        router,
        work: Arc::new(move || {
            let work = with_instance(&watched, |instance| Some(Arc::clone(&instance.as_ref()?.work)));
            work.map(|work| work()).unwrap_or_default()
        }),
        close: Box::new(move || close(&closed)),
        stop: Box::pin(task.stop()),
    }
}

/// Starts an instance, and lets it serve unless it is paused.
fn start_in(
    shared: &SharedInstance,
    PartRole { pause, generation }: PartRole,
    state_dir: Option<&Path>,
    start: &impl Fn() -> PlatformService,
) -> PlatformService {
    if let Some(Err(error)) = state_dir
        .filter(|_| generation > 0)
        .map(|dir| keep_only(dir, generation))
    {
        tracing::error!("SQL's state from before the failover cannot be removed: {error}");
    }
    let mut part = start();
    let instance = PartInstance {
        router: std::mem::take(&mut part.router),
        work: Arc::clone(&part.work),
        close: Some(std::mem::replace(&mut part.close, Box::new(|| ()))),
    };
    with_instance(shared, |slot| *slot = pause.is_none().then_some(instance));
    part
}

/// Empties a folder unless it is from this generation. The changelogs have all its state.
fn keep_only(dir: &Path, generation: u64) -> std::io::Result<()> {
    let (file, generation) = (dir.join(GENERATION_FILE), generation.to_string());
    if std::fs::read_to_string(&file).is_ok_and(|found| found == generation) {
        return Ok(());
    }
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    RealFs.create_dir(dir)?;
    std::fs::write(file, generation)
}
