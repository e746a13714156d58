// Tests PD's etcd API with the official etcd client library: locks, elections, leases, watches and transactions.
// Usage: etcd-client ENDPOINTS ROUNDS. Prints any failures and exits with code 0 if there are none.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const workers = 4

type judge struct {
	client *clientv3.Client
	rounds int
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: etcd-client ENDPOINTS ROUNDS")
		os.Exit(2)
	}
	rounds, err := strconv.Atoi(os.Args[2])
	fail("rounds", err)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:        strings.Split(os.Args[1], ","),
		DialTimeout:      5 * time.Second,
		AutoSyncInterval: time.Second,
	})
	fail("connect", err)
	defer client.Close()
	j := judge{client, rounds}
	context, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	fail("errors", j.errors(context))
	fail("pages", j.pages(context))
	fail("lock", j.lock(context))
	fail("stm", j.stm(context))
	fail("election", j.election(context))
	fail("watch", j.watch(context))
	fmt.Println("all is well")
}

func fail(what string, err error) {
	if err != nil {
		fmt.Printf("%s: %v\n", what, err)
		os.Exit(1)
	}
}

// errors checks that the client library recognises PD's errors, which it matches by their exact text.
func (j judge) errors(ctx context.Context) error {
	if _, err := j.client.Get(ctx, ""); !errors.Is(err, rpctypes.ErrEmptyKey) {
		return fmt.Errorf("no key: %v", err)
	}
	if _, err := j.client.Get(ctx, "x", clientv3.WithRev(1<<40)); !errors.Is(err, rpctypes.ErrFutureRev) {
		return fmt.Errorf("a revision to come: %v", err)
	}
	if _, err := j.client.Put(ctx, "x", "", clientv3.WithLease(404)); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return fmt.Errorf("no lease: %v", err)
	}
	if err := j.client.Sync(ctx); err != nil {
		return err
	}
	if len(j.client.Endpoints()) != 3 {
		return fmt.Errorf("three members have %v", j.client.Endpoints())
	}
	return nil
}

// pages checks that a paginated read at a fixed revision is unaffected by later writes.
func (j judge) pages(ctx context.Context) error {
	for i := 0; i < 50; i++ {
		if _, err := j.client.Put(ctx, fmt.Sprintf("page/%03d", i), "old"); err != nil {
			return err
		}
	}
	from, revision, seen := "page/", int64(0), 0
	for {
		page, err := j.client.Get(ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd("page/")),
			clientv3.WithLimit(7), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			if string(kv.Value) != "old" {
				return fmt.Errorf("%s is %s", kv.Key, kv.Value)
			}
			seen++
			from = string(kv.Key) + "\x00"
		}
		if !page.More {
			break
		}
		if _, err = j.client.Put(ctx, "page/049", "new"); err != nil {
			return err
		}
		if _, err = j.client.Delete(ctx, "page/048"); err != nil {
			return err
		}
	}
	if seen != 50 {
		return fmt.Errorf("%d of 50 keys", seen)
	}
	return nil
}

// lock checks mutual exclusion by having several sessions increment a counter under one lock.
func (j judge) lock(ctx context.Context) error {
	var holder sync.Mutex
	return j.each(func(worker int) error {
		session, err := concurrency.NewSession(j.client, concurrency.WithTTL(10), concurrency.WithContext(ctx))
		if err != nil {
			return err
		}
		defer session.Close()
		mutex := concurrency.NewMutex(session, "lock")
		for i := 0; i < j.rounds; i++ {
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			if !holder.TryLock() {
				return errors.New("two hold the lock")
			}
			got, err := j.client.Get(ctx, "count")
			if err != nil {
				return err
			}
			count := 0
			if len(got.Kvs) > 0 {
				count, _ = strconv.Atoi(string(got.Kvs[0].Value))
			}
			done, err := j.client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("count", strconv.Itoa(count+1))).Commit()
			if err != nil {
				return err
			}
			if !done.Succeeded {
				return errors.New("the lock was lost")
			}
			holder.Unlock()
			if err := mutex.Unlock(ctx); err != nil {
				return err
			}
		}
		return nil
	}, "count")
}

// stm increments a counter with concurrent transactions that retry on conflict.
func (j judge) stm(ctx context.Context) error {
	return j.each(func(worker int) error {
		for i := 0; i < j.rounds; i++ {
			_, err := concurrency.NewSTM(j.client, func(stm concurrency.STM) error {
				count, _ := strconv.Atoi(stm.Get("stm"))
				stm.Put("stm", strconv.Itoa(count+1))
				return nil
			}, concurrency.WithAbortContext(ctx))
			if err != nil {
				return err
			}
		}
		return nil
	}, "stm")
}

// each runs all workers and checks that every round incremented the counter exactly once.
func (j judge) each(work func(worker int) error, counter string) error {
	ended := make(chan error, workers)
	for worker := 0; worker < workers; worker++ {
		go func(worker int) { ended <- work(worker) }(worker)
	}
	for worker := 0; worker < workers; worker++ {
		if err := <-ended; err != nil {
			return err
		}
	}
	got, err := j.client.Get(context.Background(), counter)
	if err != nil {
		return err
	}
	if want := strconv.Itoa(workers * j.rounds); len(got.Kvs) != 1 || string(got.Kvs[0].Value) != want {
		return fmt.Errorf("counted %v instead of %s", got.Kvs, want)
	}
	return nil
}

// election checks that there is one leader at a time and that observers see each leader.
func (j judge) election(ctx context.Context) error {
	observing, cancel := context.WithCancel(ctx)
	defer cancel()
	session, err := concurrency.NewSession(j.client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	defer session.Close()
	seen := concurrency.NewElection(session, "election").Observe(observing)
	for i := 0; i < 5; i++ {
		candidate, err := concurrency.NewSession(j.client, concurrency.WithTTL(10))
		if err != nil {
			return err
		}
		election := concurrency.NewElection(candidate, "election")
		if err := election.Campaign(ctx, strconv.Itoa(i)); err != nil {
			return err
		}
		for leader := range seen {
			if string(leader.Kvs[0].Value) == strconv.Itoa(i) {
				break
			}
		}
		if i%2 == 0 {
			err = election.Resign(ctx)
		} else {
			err = candidate.Close() // revokes the lease, which gives up leadership
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// watch checks that every change arrives exactly once and in order, including changes made before the watch began.
func (j judge) watch(ctx context.Context) error {
	first, err := j.client.Put(ctx, "watched/0", "0")
	if err != nil {
		return err
	}
	go func() {
		for i := 1; i < j.rounds; i++ {
			for {
				// Make the put conditional, so that it is safe to retry after an unknown outcome.
				key := fmt.Sprintf("watched/%d", i)
				_, err := j.client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", 0)).
					Then(clientv3.OpPut(key, strconv.Itoa(i))).Commit()
				if err == nil || ctx.Err() != nil {
					break
				}
			}
		}
	}()
	want := 0
	watching := clientv3.WithRequireLeader(ctx)
	from := first.Header.Revision
	for want < j.rounds {
		for response := range j.client.Watch(watching, "watched/", clientv3.WithPrefix(), clientv3.WithRev(from)) {
			if response.Err() != nil {
				break // this member has no leader, so resume the watch on another member
			}
			for _, event := range response.Events {
				if string(event.Kv.Value) != strconv.Itoa(want) {
					return fmt.Errorf("%s after %d", event.Kv.Value, want-1)
				}
				want++
				from = event.Kv.ModRevision + 1
			}
			if want == j.rounds {
				return nil
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
