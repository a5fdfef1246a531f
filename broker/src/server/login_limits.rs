//! Limits for the connections that are logging in.
//!
//! Any client can begin a login, and the broker knows only its address. So the broker divides each login
//! resource by address: a flood from one address delays and displaces only logins from there.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::time_slice::yield_thread;
use crate::base::limits::{
    LARGE_LOGINS_MAX, LARGE_LOGINS_OF_ADDRESS_MAX, UNFINISHED_LOGINS_MAX, UNFINISHED_LOGINS_MIN,
};

/// Shared by all connections that are logging in.
pub(super) struct Logins {
    unfinished: Mutex<UnfinishedLogins>,
    large: Semaphore,
}

#[derive(Default)]
struct UnfinishedLogins {
    by_ip: BTreeMap<IpAddr, AddressLogins>,
    count: usize,
    /// The number of the latest login.
    latest: u64,
}

/// An address with at least one unfinished login.
#[derive(Default)]
struct AddressLogins {
    turns: Arc<AddressSemaphores>,
    /// The logins by number, each with the signal that it has been displaced.
    logins: BTreeMap<u64, Arc<Notify>>,
}

/// The semaphores that the logins of one address share.
struct AddressSemaphores {
    handshake: Semaphore,
    large: Semaphore,
}

/// The permit of one unfinished login; dropping it frees the permit.
pub(super) struct LoginPermit<'a> {
    logins: &'a Logins,
    ip: IpAddr,
    number: u64,
    turns: Arc<AddressSemaphores>,
    lost: Arc<Notify>,
}

impl Default for Logins {
    fn default() -> Logins {
        Logins {
            unfinished: Mutex::default(),
            large: Semaphore::new(LARGE_LOGINS_MAX),
        }
    }
}

impl Default for AddressSemaphores {
    fn default() -> AddressSemaphores {
        AddressSemaphores {
            handshake: Semaphore::new(1),
            large: Semaphore::new(LARGE_LOGINS_OF_ADDRESS_MAX),
        }
    }
}

impl Logins {
    /// Gives a login its permit, on a broker that accepts `connections_max` connections. If none is free, the address
    /// with the most unfinished logins loses its oldest one.
    pub(super) fn begin(&self, ip: IpAddr, connections_max: usize) -> LoginPermit<'_> {
        let mut unfinished = self.unfinished();
        if unfinished.count >= (connections_max / 2).clamp(UNFINISHED_LOGINS_MIN, UNFINISHED_LOGINS_MAX) {
            unfinished.displace_one();
        }
        unfinished.count += 1;
        unfinished.latest += 1;
        let (number, lost) = (unfinished.latest, Arc::default());
        let address = unfinished.by_ip.entry(ip).or_default();
        address.logins.insert(number, Arc::clone(&lost));
        LoginPermit {
            logins: self,
            ip,
            number,
            turns: Arc::clone(&address.turns),
            lost,
        }
    }

    fn unfinished(&self) -> MutexGuard<'_, UnfinishedLogins> {
        self.unfinished.lock().expect("nothing panics while it is held")
    }
}

impl UnfinishedLogins {
    fn displace_one(&mut self) {
        let oldest = self.by_ip.iter().filter_map(|(ip, address)| {
            let number = address.logins.keys().next()?;
            Some((address.logins.len(), Reverse(*number), *ip))
        });
        if let Some((_, Reverse(number), ip)) = oldest.max()
            && let Some(lost) = self.remove(ip, number)
        {
            lost.notify_one();
        }
    }

    fn remove(&mut self, ip: IpAddr, number: u64) -> Option<Arc<Notify>> {
        let address = self.by_ip.get_mut(&ip)?;
        let lost = address.logins.remove(&number)?;
        if address.logins.is_empty() {
            self.by_ip.remove(&ip);
        }
        self.count -= 1;
        Some(lost)
    }
}

// The semaphores are never closed, so a permit always comes.
impl LoginPermit<'_> {
    /// Waits until another login has displaced this one.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Computes a handshake's signatures and keys, when it is the address's turn.
    pub(super) async fn handshake<T>(&self, compute: impl FnOnce() -> T) -> T {
        let _turn = self.turns.handshake.acquire().await;
        let computed = compute();
        // The turn lasts until other tasks have run. The quorum has only one thread: there the turn would otherwise
        // always be free, and Raft's messages would wait behind a whole burst of handshakes.
        yield_thread().await;
        computed
    }

    /// Waits until a large message may be read.
    pub(super) async fn large_message(&self) -> [Option<SemaphorePermit<'_>>; 2] {
        let of_address = self.turns.large.acquire().await.ok();
        [of_address, self.logins.large.acquire().await.ok()]
    }
}

impl Drop for LoginPermit<'_> {
    fn drop(&mut self) {
        self.logins.unfinished().remove(self.ip, self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    fn at_once<T>(future: impl Future<Output = T>) -> Poll<T> {
        std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_flood_of_logins_displaces_only_its_own_and_the_oldest_first() {
        let logins = Logins::default();
        let early = logins.begin(ip(1), 200);
        let flood: Vec<_> = (0..1000).map(|_| logins.begin(ip(2), 200)).collect();
        let late = logins.begin(ip(3), 200);
        assert!(at_once(early.lost()).is_pending() && at_once(late.lost()).is_pending());
        let kept = flood.iter().position(|place| at_once(place.lost()).is_pending());
        assert_eq!((kept, logins.unfinished().count), (Some(902), 100));
        drop((early, flood, late));
        let unfinished = logins.unfinished();
        assert_eq!((unfinished.count, unfinished.by_ip.len()), (0, 0));
    }

    #[test]
    fn one_address_cannot_take_the_turns_of_another() {
        let logins = Logins::default();
        let flood: Vec<_> = (0..100).map(|_| logins.begin(ip(1), 1000)).collect();
        let large: Vec<_> = flood.iter().map(|place| at_once(place.large_message())).collect();
        assert_eq!(
            large.iter().filter(|turn| turn.is_ready()).count(),
            LARGE_LOGINS_OF_ADDRESS_MAX
        );
        assert!(at_once(logins.begin(ip(2), 1000).large_message()).is_ready());
    }

    #[tokio::test]
    async fn a_burst_of_handshakes_does_not_keep_the_only_thread() {
        let (logins, order) = (Arc::new(Logins::default()), Arc::new(Mutex::new(Vec::new())));
        let mut tasks = tokio::task::JoinSet::new();
        for last in [1; 100].into_iter().chain([2]) {
            let (logins, order) = (Arc::clone(&logins), Arc::clone(&order));
            tasks.spawn(async move {
                let place = logins.begin(ip(last), 1000);
                place.handshake(|| order.lock().unwrap().push(last)).await;
            });
        }
        tasks.join_all().await;
        let before_the_other = order.lock().unwrap().iter().position(|&last| last == 2);
        assert!(before_the_other.unwrap() < 5, "{before_the_other:?}");
    }
}
