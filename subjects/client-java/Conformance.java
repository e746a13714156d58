import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.tikv.common.ByteWrapper;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/**
 * The `drillyard conformance` driver for the official Java client. It runs transactions while cluster members fail.
 *
 * <p>usage: Conformance bank PD_ENDPOINT,... SECONDS, or Conformance version
 *
 * <p>The bank has 300 accounts with balances from 0 to 299. Each transaction swaps the balances of some accounts and
 * increments its worker's counter. Every snapshot must therefore contain each balance exactly once, and each counter
 * must match the worker's acknowledged commits. Each check prints one line of JSON.
 */
public final class Conformance {
  static final int ACCOUNTS = 300;
  static final int TOGETHER = 200; // accounts updated as one large group; the rest are updated in conflicting pairs
  static final int WORKERS = 4; // all optimistic: the client has no pessimistic transactions
  // The default timeout (200 ms, or 300 ms for forwarded calls) is too short on a busy machine. The client makes one
  // call per lock that it encounters, so hundreds of calls in a row must succeed.
  static final int CALL_TIMEOUT_MS = 2_000;
  static final Duration STUCK = Duration.ofSeconds(60);
  // Slightly longer than the lock TTL. A read keeps resolving locks at the same store even if that store is down or no
  // longer the leader, so the read should fail soon and let the next read pick another store.
  static final int READ_BACKOFF_MS = 7_000;
  // The client retries each transaction step for this long, even if the transaction has been rolled back.
  static final int WRITE_BACKOFF_MS = 5_000;
  // Measured from the first lock and never extended. Readers wait for live locks and roll back expired locks.
  static final int LOCK_TTL_MS = 5_000;

  /** A consistency violation, as opposed to a request failure that can be retried. */
  static final class Wrong extends RuntimeException {
    Wrong(String why) {
      super(why);
    }
  }

  static TiSession connect(String endpoints) {
    return TiSession.create(
        TiConfiguration.createDefault(endpoints).setTimeout(CALL_TIMEOUT_MS).setForwardTimeout(CALL_TIMEOUT_MS));
  }

  static String account(int number) {
    return String.format("java-bank-%03d", number);
  }

  static String counter(int worker) {
    return "java-count-" + worker;
  }

  static List<String> accounts(int from, int to) {
    return IntStream.range(from, to).mapToObj(Conformance::account).collect(Collectors.toList());
  }

  static TreeMap<String, Integer> read(TiSession session, long version, List<String> keys) {
    try (KVClient client = session.createKVClient()) {
      List<ByteString> encoded = keys.stream().map(ByteString::copyFromUtf8).collect(Collectors.toList());
      TreeMap<String, Integer> found = new TreeMap<>();
      client
          .batchGet(ConcreteBackOffer.newCustomBackOff(READ_BACKOFF_MS), encoded, version)
          .forEach(pair -> found.put(pair.getKey().toStringUtf8(), Integer.valueOf(pair.getValue().toStringUtf8())));
      if (found.size() != keys.size()) {
        throw new Wrong(found.size() + " of " + keys.size() + " keys are there");
      }
      return found;
    }
  }

  /** Writes all keys in one transaction. If the commit step throws, the outcome is unknown. */
  static void write(TiSession session, long start, Map<String, Integer> values, Runnable beforeCommit) throws Exception {
    List<BytePairWrapper> pairs = new ArrayList<>();
    values.forEach((key, value) -> pairs.add(new BytePairWrapper(key.getBytes(), value.toString().getBytes())));
    BytePairWrapper primary = pairs.remove(0);
    long elapsed = Math.max(0, System.currentTimeMillis() - (start >> 18)); // the TTL counts from the start timestamp
    try (TwoPhaseCommitter committer = new TwoPhaseCommitter(session, start, elapsed + LOCK_TTL_MS)) {
      committer.prewritePrimaryKey(
          ConcreteBackOffer.newCustomBackOff(WRITE_BACKOFF_MS), primary.getKey(), primary.getValue());
      committer.prewriteSecondaryKeys(primary.getKey(), pairs.iterator(), WRITE_BACKOFF_MS);
      long end = session.getTimestamp().getVersion();
      beforeCommit.run();
      committer.commitPrimaryKey(ConcreteBackOffer.newCustomBackOff(WRITE_BACKOFF_MS), primary.getKey(), end);
      try {
        committer.commitSecondaryKeys(
            pairs.stream().map(pair -> new ByteWrapper(pair.getKey())).iterator(), end, WRITE_BACKOFF_MS);
      } catch (RuntimeException left) {
        // The primary key is committed, so later readers will commit the secondary keys.
      }
    }
  }

  static void checkSnapshot(TiSession session) {
    List<Integer> balances = new ArrayList<>(read(session, now(session), accounts(0, ACCOUNTS)).values());
    balances.sort(null);
    if (!balances.equals(IntStream.range(0, ACCOUNTS).boxed().collect(Collectors.toList()))) {
      throw new Wrong("a snapshot does not hold each balance once: " + balances);
    }
  }

  static long now(TiSession session) {
    return session.getTimestamp().getVersion();
  }

  static final class Worker implements Callable<Duration> {
    final TiSession session;
    final int id;
    final Instant end;
    int acknowledged;
    int unknown; // commits with an unknown outcome since the last acknowledged one

    Worker(TiSession session, int id, Instant end) {
      this.session = session;
      this.id = id;
      this.end = end;
    }

    void check(int found) {
      if (found < acknowledged || found > acknowledged + unknown) {
        String range = acknowledged + " to " + (acknowledged + unknown);
        throw new Wrong("counter " + id + " is " + found + ", but must be from " + range);
      }
    }

    /** Picks the accounts for the next transaction. Worker 0 always updates the large group. */
    List<String> nextAccounts() {
      if (id == 0) {
        return accounts(0, TOGETHER);
      }
      List<String> others = accounts(TOGETHER, ACCOUNTS);
      Collections.shuffle(others);
      return new ArrayList<>(others.subList(0, 2));
    }

    void step() throws Exception {
      List<String> keys = nextAccounts();
      keys.add(counter(id));
      long start = now(session);
      TreeMap<String, Integer> values = read(session, start, keys);
      int count = values.remove(counter(id));
      check(count);
      int first = values.firstEntry().getValue();
      for (String key : values.keySet()) {
        Map.Entry<String, Integer> next = values.higherEntry(key);
        values.put(key, next == null ? first : next.getValue());
      }
      values.put(counter(id), count + 1);
      write(session, start, values, () -> unknown++);
      acknowledged = count + 1;
      unknown = 0;
    }

    /** Commits transactions until one succeeds after the deadline. Returns the longest gap between commits. */
    @Override
    public Duration call() throws Exception {
      Instant last = Instant.now();
      Duration longest = Duration.ZERO;
      while (true) {
        Exception failed = null;
        try {
          step();
        } catch (Wrong wrong) {
          throw wrong;
        } catch (Exception error) {
          failed = error;
        }
        Duration pause = Duration.between(last, Instant.now());
        longest = pause.compareTo(longest) > 0 ? pause : longest;
        if (failed == null && Instant.now().isAfter(end)) {
          return longest;
        } else if (failed == null) {
          last = Instant.now();
        } else if (pause.compareTo(STUCK) > 0) {
          throw new Exception("worker " + id + " made no commit for " + pause.toSeconds() + " s", failed);
        }
        Thread.sleep(id == 0 ? 500 : 50);
      }
    }
  }

  static String readSnapshots(TiSession session, Instant end) throws Exception {
    int count = 0;
    Instant last = Instant.now();
    while (Instant.now().isBefore(end)) {
      try {
        checkSnapshot(session);
        count++;
        last = Instant.now();
      } catch (Wrong wrong) {
        throw wrong;
      } catch (RuntimeException error) {
        if (last.plus(STUCK).isBefore(Instant.now())) {
          throw error;
        }
      }
      Thread.sleep(200);
    }
    return count + " snapshots";
  }

  static boolean check(String name, Callable<String> act) {
    boolean passed = false;
    String outcome;
    try {
      outcome = "\"passed\": true, \"note\": " + quoted(act.call());
      passed = true;
    } catch (Exception error) {
      StringBuilder why = new StringBuilder(error.toString());
      for (Throwable cause = error.getCause(); cause != null; cause = cause.getCause()) {
        why.append("; ").append(cause);
      }
      outcome = "\"passed\": false, \"why\": " + quoted(why.toString());
    }
    System.out.println("{\"check\": " + quoted(name) + ", " + outcome + "}");
    return passed;
  }

  static String quoted(String text) {
    return '"' + text.replaceAll("[\\\\\"\\p{Cntrl}]", " ") + '"';
  }

  static void bank(String endpoints, int seconds) throws Exception {
    Instant end = Instant.now().plusSeconds(seconds);
    ExecutorService pool = Executors.newCachedThreadPool();
    List<Worker> workers = new ArrayList<>();
    try (TiSession session = connect(endpoints)) {
      if (!check("open " + ACCOUNTS + " accounts in one transaction", () -> open(session))) {
        return; // the other checks would report the accounts as lost
      }
      IntStream.range(0, WORKERS).forEach(id -> workers.add(new Worker(session, id, end)));
      List<Future<Duration>> running = workers.stream().map(pool::submit).collect(Collectors.toList());
      check("every snapshot is consistent", () -> readSnapshots(session, end));
      check("no acknowledged commit is lost", () -> {
        Duration longest = Duration.ZERO;
        for (Future<Duration> one : running) {
          longest = one.get().compareTo(longest) > 0 ? one.get() : longest;
        }
        int commits = workers.stream().mapToInt(worker -> worker.acknowledged).sum();
        return String.format("%d commits, the longest pause was %.1f s", commits, longest.toMillis() / 1e3);
      });
    }
    check("a new client reads the same data", () -> {
      try (TiSession session = connect(endpoints)) {
        checkSnapshot(session);
        List<String> keys = workers.stream().map(worker -> counter(worker.id)).collect(Collectors.toList());
        Map<String, Integer> counters = read(session, now(session), keys);
        workers.forEach(worker -> worker.check(counters.get(counter(worker.id))));
        return "";
      }
    });
  }

  static String open(TiSession session) throws Exception {
    Map<String, Integer> values = new TreeMap<>();
    IntStream.range(0, ACCOUNTS).forEach(number -> values.put(account(number), number));
    IntStream.range(0, WORKERS).forEach(id -> values.put(counter(id), 0));
    Instant end = Instant.now().plus(STUCK);
    while (true) {
      try {
        write(session, now(session), values, () -> {});
        return "";
      } catch (Exception failed) { // fault injection may already have started
        if (Instant.now().isAfter(end)) {
          throw failed;
        }
      }
      Thread.sleep(300);
    }
  }

  public static void main(String[] arguments) throws Exception {
    if (arguments.length == 1 && arguments[0].equals("version")) {
      String archive = TiSession.class.getProtectionDomain().getCodeSource().getLocation().getPath();
      System.out.println(archive.replaceAll(".*-|\\.jar$", ""));
    } else if (arguments.length == 3 && arguments[0].equals("bank")) {
      int seconds = Integer.parseInt(arguments[2]);
      try {
        bank(arguments[1], seconds);
      } catch (Exception error) {
        check("connect", () -> { throw error; });
      }
    } else {
      System.err.println("usage: Conformance bank PD_ENDPOINT,... SECONDS | version");
      System.exit(2);
    }
    System.exit(0); // the client's threads may still be running
  }
}
