//! Finds the members of etcd, and connects to each voter at its own address.

use cli::EtcdTarget;
use etcd_format::Alarm;

use super::connection::{Connection, Listed, MemberStatus};
use super::error::Failure;

/// No working cluster is nearly as large. Each member gets a thread.
const MEMBERS_MAX: usize = 64;

pub(crate) struct Cluster {
    /// All members. Learners serve none of the calls, and members that never started have no address.
    pub(crate) listed: Vec<Listed>,
    /// The voters that have answered.
    pub(crate) voters: Vec<Voter>,
    /// The failures of the other started voters.
    pub(crate) failures: Vec<Failure>,
}

pub(crate) struct Voter {
    pub(crate) name: String,
    pub(crate) status: MemberStatus,
    pub(crate) connection: Connection,
}

impl Cluster {
    /// The result has at least one voter. A member that runs raftkv is an error, because the move has begun then.
    pub(crate) fn find(target: &EtcdTarget) -> Result<Cluster, Failure> {
        let listed = first_success(&target.urls, |url| list(target, url))?;
        let mut cluster = Cluster { listed, voters: Vec::new(), failures: Vec::new() };
        for reached in
            in_parallel(cluster.listed.iter().filter(|member| serves(member)), |member| reach(target, member))
        {
            match reached {
                Ok(voter) => cluster.voters.push(voter),
                Err(failure) => cluster.failures.push(failure),
            }
        }
        match cluster.failure() {
            Some(failure) if cluster.voters.is_empty() || matches!(failure, Failure::Replaced(_)) => Err(failure),
            _ => Ok(cluster),
        }
    }

    /// Returns the failure that explains the most.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failures.iter().max_by_key(|failure| failure.rank()).cloned()
    }

    pub(crate) fn alarms(&mut self) -> Result<Vec<Alarm>, Failure> {
        // Without a majority this call fails, and the absent members are the cause.
        self.voters[0].connection.alarms().map_err(|own| self.failure().unwrap_or(own))
    }

    pub(crate) fn has_member_before_3_6(&self) -> bool {
        self.voters.iter().any(|voter| voter.status.is_before(6))
    }

    /// Works on all voters at once.
    pub(crate) fn on_each<R: Send>(
        &mut self,
        work: impl Fn(&mut Voter) -> Result<R, Failure> + Sync,
    ) -> Result<Vec<R>, Failure> {
        in_parallel(self.voters.iter_mut(), work).into_iter().collect()
    }
}

fn serves(member: &Listed) -> bool {
    !member.record.is_learner && !member.client_urls.is_empty()
}

fn list(target: &EtcdTarget, url: &str) -> Result<Vec<Listed>, Failure> {
    let mut connection = Connection::open(target, url)?;
    // A login needs a majority, which etcd lacks in the middle of a move. Most versions list the members without one.
    let listed = match connection.members() {
        Err(Failure::Denied { .. }) => connection.log_in().and_then(|()| connection.members()),
        listed => listed,
    }?;
    if listed.len() > MEMBERS_MAX || !listed.iter().any(serves) {
        let why = format!("it lists no started voter, or more than {MEMBERS_MAX} members");
        return Err(Failure::Call { url: url.to_owned(), why });
    }
    Ok(listed)
}

/// Tries the member's own URLs. The given endpoints follow, because a member may advertise `localhost`, or be behind a
/// tunnel.
fn reach(target: &EtcdTarget, member: &Listed) -> Result<Voter, Failure> {
    let connect = |url: &str| {
        let mut connection = Connection::open(target, url)?;
        connection.log_in()?;
        let status = connection.status()?;
        if status.id != member.record.id || status.cluster_id != member.cluster_id {
            let url = format!("member {}", member.record.name);
            return Err(Failure::Unreachable { url, why: format!("another member answers at {}", connection.url) });
        }
        Ok(Voter { name: member.record.name.clone(), status, connection })
    };
    first_success(&member.client_urls, connect).or_else(|failure| match failure {
        Failure::Unreachable { .. } | Failure::Denied { .. } => {
            let mut others = target.urls.iter().filter(|url| !member.client_urls.contains(url));
            others.find_map(|url| connect(url).ok()).ok_or(failure)
        }
        Failure::Call { .. } | Failure::Replaced(_) => Err(failure),
    })
}

fn first_success<R>(urls: &[String], attempt: impl Fn(&str) -> Result<R, Failure>) -> Result<R, Failure> {
    let mut failures = Vec::new();
    let found = urls.iter().find_map(|url| attempt(url).map_err(|failure| failures.push(failure)).ok());
    found.ok_or_else(|| failures.into_iter().max_by_key(Failure::rank).expect("the callers have a URL"))
}

fn in_parallel<T: Send, R: Send>(items: impl Iterator<Item = T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.map(|item| scope.spawn(move || work(item))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a call does not panic")).collect()
    })
}
