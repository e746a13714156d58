// The `drillyard conformance` driver for the official Rust client. It runs transactions while cluster members fail.
//
// usage: client-rust-conformance bank PD_ENDPOINT,... SECONDS
//        client-rust-conformance version
//
// The bank has 300 accounts with balances from 0 to 299. Each transaction swaps the balances of some accounts and
// increments its worker's counter. Every snapshot must therefore contain each balance exactly once, and each counter
// must match the worker's acknowledged commits. Each check prints one line of JSON.

use std::time::{Duration, Instant};

use rand::seq::SliceRandom;
use serde_json::json;
use tikv_client::{Error, Transaction, TransactionClient};

const ACCOUNTS: u64 = 300;
const TOGETHER: u64 = 200; // accounts updated as one large group; the rest are updated in conflicting pairs
const WORKERS: u64 = 4;
const PATIENCE: Duration = Duration::from_secs(60);

type Checked = Result<String, String>;

fn account(number: u64) -> String {
    format!("rust-bank-{number:03}")
}

fn counter(worker: u64) -> String {
    format!("rust-count-{worker}")
}

fn number(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().expect("a value is a number")
}

fn print(check: &str, result: Checked) {
    let line = match result {
        Ok(note) => json!({"check": check, "passed": true, "note": note}),
        Err(why) => json!({"check": check, "passed": false, "why": why}),
    };
    println!("{line}");
}

/// A worker's count of acknowledged commits, and of commits with an unknown outcome since the last acknowledgement.
struct Worker {
    id: u64,
    acknowledged: u64,
    unknown: u64,
}

impl Worker {
    fn check(&self, found: u64) -> Result<(), String> {
        let highest = self.acknowledged + self.unknown;
        if (self.acknowledged..=highest).contains(&found) {
            return Ok(());
        }
        Err(format!("counter {} is {found}, but must be from {} to {highest}", self.id, self.acknowledged))
    }

    /// Picks the accounts for the next transaction. Worker 0 always updates the large group.
    fn accounts(&self) -> Vec<String> {
        if self.id == 0 {
            return (0..TOGETHER).map(account).collect();
        }
        let others: Vec<u64> = (TOGETHER..ACCOUNTS).collect();
        others.choose_multiple(&mut rand::thread_rng(), 2).copied().map(account).collect()
    }

    /// Begins a transaction. Odd-numbered workers use pessimistic transactions.
    async fn begin(&self, client: &TransactionClient) -> Result<Transaction, Error> {
        if self.id % 2 == 1 { client.begin_pessimistic().await } else { client.begin_optimistic().await }
    }

    async fn exchange(&self, transaction: &mut Transaction) -> Result<u64, Error> {
        let mut keys = self.accounts();
        keys.push(counter(self.id));
        let mut pairs: Vec<_> = if self.id % 2 == 1 {
            transaction.batch_get_for_update(keys).await?
        } else {
            transaction.batch_get(keys).await?.collect()
        };
        pairs.sort_by(|one, other| one.key().cmp(other.key()));
        let count = number(pairs.pop().expect("the counter sorts last").value());
        for (index, pair) in pairs.iter().enumerate() {
            let next = pairs[(index + 1) % pairs.len()].value().clone();
            transaction.put(pair.key().clone(), next).await?;
        }
        transaction.put(counter(self.id), (count + 1).to_string()).await?;
        Ok(count)
    }

    /// Runs one transaction. Returns `Err` for a consistency violation and `Ok(Some(error))` if the transaction failed.
    async fn step(&mut self, client: &TransactionClient) -> Result<Option<Error>, String> {
        let mut transaction = match self.begin(client).await {
            Ok(transaction) => transaction,
            Err(error) => return Ok(Some(error)),
        };
        let found = match self.exchange(&mut transaction).await {
            Ok(found) => found,
            Err(error) => {
                let _ = transaction.rollback().await;
                return Ok(Some(error));
            }
        };
        if let Err(wrong) = self.check(found) {
            let _ = transaction.rollback().await;
            return Err(wrong);
        }
        if let Err(error) = transaction.commit().await {
            self.unknown += 1;
            return Ok(Some(error));
        }
        (self.acknowledged, self.unknown) = (found + 1, 0);
        Ok(None)
    }

    /// Commits transactions until one succeeds after the deadline. Returns the longest gap between commits.
    async fn run(&mut self, client: &TransactionClient, end: Instant) -> Result<Duration, String> {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        loop {
            let failed = self.step(client).await?;
            let pause = last.elapsed();
            longest = longest.max(pause);
            match failed {
                None if Instant::now() > end => return Ok(longest),
                None => last = Instant::now(),
                Some(error) if pause > PATIENCE => return Err(format!("no commit for {pause:.0?}: {error}")),
                Some(_) => {}
            }
            tokio::time::sleep(Duration::from_millis(if self.id == 0 { 500 } else { 50 })).await;
        }
    }
}

async fn snapshot(client: &TransactionClient) -> Result<Vec<u64>, Error> {
    let mut transaction = client.begin_optimistic().await?;
    let found = transaction.batch_get((0..ACCOUNTS).map(account)).await;
    let balances = found.map(|pairs| pairs.map(|pair| number(pair.value())).collect());
    transaction.rollback().await?;
    balances
}

fn check_snapshot(mut balances: Vec<u64>) -> Result<(), String> {
    balances.sort_unstable();
    if balances.iter().copied().eq(0..ACCOUNTS) {
        return Ok(());
    }
    let missing = (0..ACCOUNTS).filter(|balance| !balances.contains(balance)).count();
    Err(format!("a snapshot has {} accounts, and {missing} balances are missing", balances.len()))
}

async fn read(client: TransactionClient, end: Instant) -> Checked {
    let (mut count, mut last) = (0, Instant::now());
    while Instant::now() < end {
        match snapshot(&client).await {
            Ok(balances) => {
                check_snapshot(balances)?;
                (count, last) = (count + 1, Instant::now());
            }
            Err(error) if last.elapsed() > PATIENCE => return Err(format!("no snapshot for {PATIENCE:?}: {error}")),
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(format!("{count} snapshots"))
}

async fn open(client: &TransactionClient) -> Result<(), Error> {
    let mut transaction = client.begin_optimistic().await?;
    for balance in 0..ACCOUNTS {
        transaction.put(account(balance), balance.to_string()).await?;
    }
    for worker in 0..WORKERS {
        transaction.put(counter(worker), "0".to_owned()).await?;
    }
    transaction.commit().await.map(|_| ())
}

async fn work(client: TransactionClient, end: Instant) -> (Vec<Worker>, Checked) {
    let tasks: Vec<_> = (0..WORKERS)
        .map(|id| {
            let client = client.clone();
            tokio::spawn(async move {
                let mut worker = Worker { id, acknowledged: 0, unknown: 0 };
                let longest = worker.run(&client, end).await;
                (worker, longest)
            })
        })
        .collect();
    let (mut workers, mut wrong, mut longest) = (Vec::new(), Vec::new(), Duration::ZERO);
    for task in tasks {
        match task.await {
            Ok((worker, Ok(pause))) => {
                longest = longest.max(pause);
                workers.push(worker);
            }
            Ok((_, Err(why))) => wrong.push(why),
            Err(panic) => wrong.push(panic.to_string()),
        }
    }
    let commits: u64 = workers.iter().map(|worker| worker.acknowledged).sum();
    let note = format!("{commits} commits, the longest pause was {:.1} s", longest.as_secs_f64());
    (workers, if wrong.is_empty() { Ok(note) } else { Err(wrong.join("; ")) })
}

/// Verifies the final state of the bank with a new client.
async fn look_again(endpoints: Vec<String>, workers: &[Worker]) -> Checked {
    let client = TransactionClient::new(endpoints).await.map_err(|error| error.to_string())?;
    check_snapshot(snapshot(&client).await.map_err(|error| error.to_string())?)?;
    let mut transaction = client.begin_optimistic().await.map_err(|error| error.to_string())?;
    for worker in workers {
        let found = transaction.get(counter(worker.id)).await.map_err(|error| error.to_string());
        worker.check(found?.map_or(0, |value| number(&value)))?;
    }
    let _ = transaction.rollback().await;
    Ok(format!("{} accounts and {} counters", ACCOUNTS, workers.len()))
}

fn version() -> &'static str {
    let entry = include_str!("../Cargo.lock").split("name = \"tikv-client\"\nversion = \"").nth(1);
    entry.and_then(|rest| rest.split('"').next()).expect("Cargo.lock names the client")
}

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["version"] => println!("{}", version()),
        ["bank", endpoints, seconds] => {
            let seconds = seconds.parse().expect("SECONDS is a whole number");
            bank(endpoints.split(',').map(String::from).collect(), Duration::from_secs(seconds)).await;
        }
        _ => {
            eprintln!("usage: client-rust-conformance bank PD_ENDPOINT,... SECONDS | version");
            std::process::exit(2);
        }
    }
}

async fn bank(endpoints: Vec<String>, duration: Duration) {
    let end = Instant::now() + duration;
    let client = match TransactionClient::new(endpoints.clone()).await {
        Ok(client) => client,
        Err(error) => return print("connect", Err(error.to_string())),
    };
    if let Err(error) = open(&client).await {
        return print("open 300 accounts in one transaction", Err(error.to_string()));
    }
    print("open 300 accounts in one transaction", Ok(String::new()));
    let reader = tokio::spawn(read(client.clone(), end));
    let (workers, worked) = work(client, end).await;
    print("no acknowledged commit is lost", worked);
    print("every snapshot is consistent", reader.await.unwrap_or_else(|panic| Err(panic.to_string())));
    print("a new client reads the same data", look_again(endpoints, &workers).await);
}
