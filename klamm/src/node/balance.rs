//! With `klamm.balance.enable`, one broker of the cluster balances it periodically.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use klamm_balance::{Goal, Move, carry_out, plan, read_placement};
use klamm_broker::server::Observer;
use klamm_client::{Admin, Cluster, Options};

/// How often a broker checks whether it has to balance its cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Balances the cluster periodically, while that is enabled and this broker has the lowest id of the active ones.
pub(crate) async fn keep(observer: Observer, options: Options) {
    let interval = || {
        let (config, is_first) = observer.standing();
        config
            .replication
            .balance_ms
            .filter(|_| is_first)
            .map(Duration::from_millis)
    };
    let mut since = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        match interval() {
            Some(interval) if since.elapsed() < interval => continue,
            Some(_) => {
                if let Err(reason) = balance(options.clone(), || interval().is_some()).await {
                    tracing::info!("balancing waits: {reason}");
                }
            }
            None => {}
        }
        since = Instant::now();
    }
}

async fn balance(
    options: Options,
    may_go_on: impl Fn() -> bool,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let admin = Admin::new(Cluster::connect(options).await?);
    if let Some(topic) = admin.moving_topics().await?.first() {
        return Err(format!("replicas of {topic} are moving").into());
    }
    let placement = read_placement(&admin, &admin.log_dirs().await?).await?;
    placement.check_running()?;
    // With very many partitions, planning would hold up the connections of this thread.
    let moves = tokio::task::spawn_blocking(move || plan(&placement, Goal::Balance(1))).await??;
    if !moves.is_empty() {
        let bytes: u64 = moves.iter().map(Move::bytes).sum();
        tracing::info!(partitions = moves.len(), bytes, "balancing begins");
        carry_out(&admin, &moves, |_| {
            if may_go_on() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })
        .await?;
        tracing::info!("balancing has ended");
    }
    Ok(())
}
